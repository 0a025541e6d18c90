//! TLS certificates, generated with `openssl` as an operator would generate them.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run;

/// A certificate authority, with a temporary directory for the certificates that it signs.
#[derive(Debug)]
pub struct Authority(tempfile::TempDir);

/// The paths of a certificate and its key.
#[derive(Debug, Clone)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new() -> Result<Self> {
        let authority = Self(tempfile::tempdir()?);
        authority.make("ca", "")?;
        Ok(authority)
    }

    /// Returns the path of the authority's own certificate.
    pub fn file(&self) -> PathBuf {
        self.0.path().join("ca.pem")
    }

    /// Issues a certificate that is valid for 30 days.
    ///
    /// `name` is a subject alternative name, like `IP:127.0.0.1`. `usage` is the extended key usage, like `serverAuth,clientAuth`.
    pub fn sign(&self, name: &str, usage: &str) -> Result<Pair> {
        let extensions = format!(
            "-addext basicConstraints=CA:FALSE -addext subjectAltName={name} -addext extendedKeyUsage={usage}"
        );
        self.make(&uuid::Uuid::new_v4().to_string(), &format!("-CA ca.pem -CAkey ca.key {extensions}"))
    }

    /// Issues a server certificate for a node that listens on the loopback address.
    pub fn for_loopback(&self) -> Result<Pair> {
        self.sign("IP:127.0.0.1", "serverAuth")
    }

    pub fn for_peer(&self) -> Result<Pair> {
        self.sign("DNS:duramen-peer", "serverAuth,clientAuth")
    }

    fn make(&self, stem: &str, more: &str) -> Result<Pair> {
        let common = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30";
        let line = format!("{common} -subj /CN={stem} -out {stem}.pem -keyout {stem}.key {more}");
        run(Command::new("openssl").current_dir(&self.0).args(line.split_whitespace()))?;
        let stem = self.0.path().join(stem).display().to_string();
        Ok(Pair { certificate: format!("{stem}.pem"), key: format!("{stem}.key") })
    }
}
