//! What a server stores in place of a password.

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA256, digest};
use ring::{hmac, pbkdf2};
use serde::{Deserialize, Serialize};

/// The lowest count that Kafka clients accept. Stored credentials depend on it.
pub(crate) const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mechanism {
    Sha256,
    Sha512,
}

impl Mechanism {
    pub const ALL: &[Self] = &[Self::Sha256, Self::Sha512];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub(crate) const fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub(crate) fn output_len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    pub(crate) fn hash(self, bytes: &[u8]) -> Vec<u8> {
        digest(self.algorithms().0.digest_algorithm(), bytes).as_ref().to_vec()
    }

    pub(crate) fn sign(self, key: &[u8], message: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), message.as_bytes()).as_ref().to_vec()
    }
}

/// The keys of one token for both mechanisms. They are not enough to sign in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credential {
    /// The token's original name. Clients keep using it if a restore has to rename the token.
    name: String,
    sha256: Keys,
    sha512: Keys,
}

impl Credential {
    pub fn new(name: &str, password: &str) -> Self {
        Self::with_salt(name, password, &salt_of(name))
    }

    pub(crate) fn with_salt(name: &str, password: &str, salt: &[u8]) -> Self {
        let derive = |mechanism: Mechanism| {
            let mut salted = vec![0; mechanism.output_len()];
            pbkdf2::derive(mechanism.algorithms().1, ITERATIONS, salt, password.as_bytes(), &mut salted);
            let stored = mechanism.hash(&mechanism.sign(&salted, "Client Key"));
            Keys([stored, mechanism.sign(&salted, "Server Key")].concat())
        };
        Self { name: name.to_owned(), sha256: derive(Mechanism::Sha256), sha512: derive(Mechanism::Sha512) }
    }

    /// Whether it has this name, and keys of the right sizes.
    pub fn is_valid_for(&self, name: &str) -> bool {
        self.name == name
            && Mechanism::ALL
                .iter()
                .all(|mechanism| self.keys(*mechanism).len() == 2 * mechanism.output_len())
    }

    pub(crate) fn keys(&self, mechanism: Mechanism) -> &[u8] {
        match mechanism {
            Mechanism::Sha256 => &self.sha256.0,
            Mechanism::Sha512 => &self.sha512.0,
        }
    }
}

pub(crate) fn salt_of(name: &str) -> Vec<u8> {
    digest(&SHA256, format!("duramen scram {name}").as_bytes()).as_ref().to_vec()
}

/// The RFC's `StoredKey`, followed by its `ServerKey`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Keys(Vec<u8>);

impl TryFrom<String> for Keys {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self).or(Err("SCRAM keys must be base64"))
    }
}

impl From<Keys> for String {
    fn from(keys: Keys) -> Self {
        BASE64_STANDARD.encode(keys.0)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
