//! The client's side of an exchange, with which a mirror signs in to Kafka.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::pbkdf2;
use ring::rand::{SystemRandom, generate};

use crate::credential::ITERATIONS;
use crate::{Error, Mechanism};

/// Kafka allows 16,384. This limit bounds the work that a server can demand.
const MAX_ITERATIONS: u32 = 1 << 17;

#[derive(Debug)]
pub struct ClientExchange {
    mechanism: Mechanism,
    user: String,
    pub(crate) nonce: String,
}

impl ClientExchange {
    pub fn new(mechanism: Mechanism, user: &str) -> Self {
        let random: [u8; 18] =
            generate(&SystemRandom::new()).expect("the system has a random source").expose();
        Self {
            mechanism,
            user: user.replace('=', "=3D").replace(',', "=2C"),
            nonce: BASE64_STANDARD.encode(random),
        }
    }

    pub fn first_message(&self) -> String {
        format!("n,,{}", self.bare())
    }

    fn bare(&self) -> String {
        format!("n={},r={}", self.user, self.nonce)
    }

    /// Returns the client's final message, and the final message of a server that knows the password.
    pub fn respond(&self, challenge: &[u8], password: &str) -> Result<(String, String), Error> {
        let challenge = str::from_utf8(challenge).map_err(|_| Error::Malformed)?;
        let attribute =
            |name| challenge.split(',').find_map(|part| part.strip_prefix(name)).ok_or(Error::Malformed);
        let nonce = attribute("r=")?;
        let salt = BASE64_STANDARD.decode(attribute("s=")?).map_err(|_| Error::Malformed)?;
        let iterations: NonZeroU32 = attribute("i=")?.parse().map_err(|_| Error::Malformed)?;
        if !nonce.starts_with(&self.nonce) {
            return Err(Error::Replayed);
        } else if !(ITERATIONS.get()..=MAX_ITERATIONS).contains(&iterations.get()) {
            return Err(Error::Malformed);
        }
        let mechanism = self.mechanism;
        let mut salted = vec![0; mechanism.output_len()];
        pbkdf2::derive(mechanism.algorithms().1, iterations, &salt, password.as_bytes(), &mut salted);
        let unproved = format!("c=biws,r={nonce}");
        let signed = format!("{},{challenge},{unproved}", self.bare());
        let key = mechanism.sign(&salted, "Client Key");
        let signature = mechanism.sign(&mechanism.hash(&key), &signed);
        let proof = Vec::from_iter(key.iter().zip(signature).map(|(key, signature)| key ^ signature));
        let expected = mechanism.sign(&mechanism.sign(&salted, "Server Key"), &signed);
        Ok((
            format!("{unproved},p={}", BASE64_STANDARD.encode(proof)),
            format!("v={}", BASE64_STANDARD.encode(expected)),
        ))
    }
}
