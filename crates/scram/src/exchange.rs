//! The two messages of a client, and the server's responses.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::rand::{SystemRandom, generate};

use crate::credential::{Credential, ITERATIONS, Mechanism, salt_of};

/// No message quotes the client, whose user name may be a misplaced secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("the SCRAM message is malformed")]
    Malformed,
    #[error("SCRAM is supported only without channel binding, and without a separate authorisation id")]
    Unsupported,
    #[error("the SCRAM user name must be TENANT:TOKEN_NAME, such as default:shop")]
    UserName,
    #[error("the SCRAM response has another exchange's nonce, so it may have been replayed")]
    Replayed,
}

/// An exchange that waits for the client's proof.
#[derive(Debug)]
pub struct Exchange {
    pub(crate) mechanism: Mechanism,
    pub(crate) first: ClientFirst,
    pub(crate) server_nonce: String,
    pub(crate) salt: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct ClientFirst {
    header: String,
    bare: String,
    tenant: Option<String>,
    name: String,
    nonce: String,
}

impl ClientFirst {
    pub(crate) fn parse(message: &[u8]) -> Result<Self, Error> {
        let text = str::from_utf8(message).or(Err(Error::Malformed))?;
        let [binding, acts_as, bare] = text.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(Error::Malformed);
        };
        let mut fields = bare.split(',');
        let user = next_field(&mut fields, "n=")?;
        let nonce = next_field(&mut fields, "r=")?;
        if !matches!(binding, "n" | "y") || !(acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user))
        {
            return Err(Error::Unsupported);
        }
        // No valid name has a character that SCRAM escapes.
        let (tenant, name) = user.split_once(':').unzip();
        Ok(Self {
            header: format!("{binding},{acts_as},"),
            bare: bare.to_owned(),
            tenant: tenant.map(str::to_owned),
            name: name.unwrap_or(user).to_owned(),
            nonce: nonce.to_owned(),
        })
    }
}

fn next_field<'a>(fields: &mut impl Iterator<Item = &'a str>, prefix: &str) -> Result<&'a str, Error> {
    fields
        .next()
        .and_then(|field| field.strip_prefix(prefix))
        .filter(|value| !value.is_empty())
        .ok_or(Error::Malformed)
}

impl Exchange {
    /// Takes the client's first message.
    pub fn start(mechanism: Mechanism, message: &[u8]) -> Result<Self, Error> {
        let first = ClientFirst::parse(message)?;
        if first.tenant.is_none() {
            return Err(Error::UserName);
        }
        let random: [u8; 24] =
            generate(&SystemRandom::new()).expect("the operating system provides randomness").expose();
        Ok(Self {
            mechanism,
            salt: salt_of(&first.name),
            first,
            server_nonce: BASE64_STANDARD.encode(random),
        })
    }

    /// The tenant in the user name, which is not validated.
    pub fn tenant(&self) -> &str {
        self.first.tenant.as_deref().unwrap_or_default()
    }

    /// The server's first message.
    pub fn challenge(&self) -> String {
        format!("r={},s={},i={ITERATIONS}", self.nonce(), BASE64_STANDARD.encode(&self.salt))
    }

    fn nonce(&self) -> String {
        format!("{}{}", self.first.nonce, self.server_nonce)
    }

    /// Takes the client's final message.
    pub fn finish(&self, message: &[u8]) -> Result<Proof, Error> {
        let text = str::from_utf8(message).or(Err(Error::Malformed))?;
        let (signed, proof) = text.rsplit_once(",p=").ok_or(Error::Malformed)?;
        let proof = BASE64_STANDARD.decode(proof).or(Err(Error::Malformed))?;
        let mut fields = signed.split(',');
        if next_field(&mut fields, "c=")? != BASE64_STANDARD.encode(&self.first.header)
            || proof.len() != self.mechanism.output_len()
        {
            return Err(Error::Malformed);
        }
        // librdkafka before 2.6.1 sends its own nonce twice.
        let prefix = next_field(&mut fields, "r=")?.strip_suffix(&self.nonce());
        if !prefix.is_some_and(|prefix| prefix.is_empty() || prefix == self.first.nonce) {
            return Err(Error::Replayed);
        }
        let transcript = format!("{},{},{signed}", self.first.bare, self.challenge());
        Ok(Proof { mechanism: self.mechanism, name: self.first.name.clone(), transcript, proof })
    }
}

/// A client's claim to know a token.
#[derive(Debug)]
pub struct Proof {
    mechanism: Mechanism,
    name: String,
    transcript: String,
    proof: Vec<u8>,
}

impl Proof {
    /// Finds the owner of the credential that the client has used. Also returns the server's final message.
    pub fn verify<'a, T>(
        &self,
        credentials: impl Iterator<Item = (T, &'a Credential)>,
    ) -> Option<(T, String)> {
        let named = Vec::from_iter(credentials.filter(|(_, credential)| credential.is_valid_for(&self.name)));
        if named.is_empty() {
            // An unknown name must take as long as a wrong password.
            std::hint::black_box(self.respond(&vec![0; 2 * self.mechanism.output_len()]));
        }
        named
            .into_iter()
            .find_map(|(owner, credential)| Some((owner, self.respond(credential.keys(self.mechanism))?)))
    }

    fn respond(&self, keys: &[u8]) -> Option<String> {
        let mechanism = self.mechanism;
        let (stored_key, server_key) = keys.split_at(mechanism.output_len());
        let signature = mechanism.sign(stored_key, &self.transcript);
        let client_key = Vec::from_iter(signature.iter().zip(&self.proof).map(|(one, other)| one ^ other));
        // The client can't predict this hash without the stored key, so the comparison's timing tells it nothing.
        let is_right = mechanism.hash(&client_key) == stored_key;
        is_right
            .then(|| format!("v={}", BASE64_STANDARD.encode(mechanism.sign(server_key, &self.transcript))))
    }
}
