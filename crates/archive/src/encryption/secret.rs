//! A 256-bit key, which is never printed.

use std::fmt;

use ring::hkdf::{HKDF_SHA512, KeyType, Prk};
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

#[derive(Clone)]
pub(crate) struct Secret(Zeroizing<[u8; 32]>);

struct OutputLength(usize);

impl KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}

impl Secret {
    pub(crate) fn new(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    pub(crate) fn generate() -> Self {
        Self::new(system_random())
    }

    /// Returns `None` unless there are exactly 32 bytes.
    pub(crate) fn from_vec(bytes: Vec<u8>) -> Option<Self> {
        Zeroizing::new(bytes).as_slice().try_into().ok().map(Self::new)
    }

    pub(crate) fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// HKDF-Expand with SHA-512. The parts of `info` are concatenated.
    pub(crate) fn derive<const N: usize>(&self, info: &[&[u8]]) -> [u8; N] {
        let mut output = [0; N];
        Prk::new_less_safe(HKDF_SHA512, self.expose())
            .expand(info, OutputLength(N))
            .and_then(|derived| derived.fill(&mut output))
            .expect("HKDF only limits the output to 255 hashes");
        output
    }
}

/// Asks the operating system on every call. A generator that is seeded once would repeat salts and keys in cloned virtual machines.
pub(super) fn system_random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system provides randomness");
    bytes
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
