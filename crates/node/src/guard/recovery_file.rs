//! Who may export the archive key (ADR 39).
//!
//! Unlike other operations, this is not open to everyone if tokens are not required. A token then proves nothing, because anyone can
//! create one. Neither does a loopback address, which may belong to a proxy.

use duramen_api::{Code, Encryption, Error, Result};
use duramen_types::access::Secret;

use super::{Entry, Guard};

impl Guard {
    /// Returns the text of the recovery file. `proof` is a secret whose hash the caller has used to name a file in the data directory.
    pub async fn export_key(&self, proof: Option<&str>) -> Result<String> {
        let export = async {
            // The key outlives any revocation. Whoever can write to the data directory has the bootstrap token anyway.
            if let (Some(token), None) = (self.enforced(), proof) {
                self.node().access().confirm_token(token, self.0.caller.from).await?;
            }
            self.node().0.local.archive()?.recovery_file().await
        };
        let file = self.act(Entry::of("export_key"), None, self.check_key_export(proof), export).await?;
        Ok(file.encode().to_string())
    }

    /// Records that the caller has stored the recovery file durably.
    pub async fn confirm_key_export(&self, proof: Option<&str>) -> Result<Encryption> {
        let record = async { self.node().0.local.archive()?.record_export().await };
        self.act(Entry::of("confirm_key_export"), None, self.check_key_export(proof), record).await
    }

    fn check_key_export(&self, proof: Option<&str>) -> Result<()> {
        self.check_full_admin()?;
        let reason = match proof {
            Some(proof) if self.is_in_data_directory(proof) => return Ok(()),
            Some(_) => "the proof of access is not in this node's data directory",
            None if self.enforced().is_none() => {
                "this node doesn't require tokens, so it gives the archive key only to a caller who can write to its data directory"
            }
            None if self.is_connection_private() => return Ok(()),
            None => "this node doesn't send the archive key to another machine without TLS",
        };
        Err(Error::new(Code::PermissionDenied, reason))
    }

    fn is_in_data_directory(&self, proof: &str) -> bool {
        let Ok(secret) = Secret::parse(proof) else { return false };
        let name = format!("proof-{}", String::from(secret.hash()));
        self.node().0.local.root.join(name).is_file()
    }

    fn is_connection_private(&self) -> bool {
        let caller = &self.0.caller;
        let has_certificate = self.node().access().store.config.load().listen.certificate.is_some();
        (has_certificate && !caller.lacks_tls) || caller.from.ip().to_canonical().is_loopback()
    }
}
