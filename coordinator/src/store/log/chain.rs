//! The hash chain that ties each batch to its store and to its position in the log.
//!
//! A *batch* is one atomic write to the log. It has a keyed hash of its own bytes, its *check*. The *chain* after a
//! batch is the keyed hash of the previous chain and that check. The key is secret and lasts as long as the store, so a
//! client cannot craft a payload that recovery would accept as a batch.
//!
//! The hash is 128-bit SipHash-2-4, a message authentication code. It takes about a nanosecond per byte, and needs no
//! lookup table or build step.

use std::hash::Hasher as _;

use siphasher::sip128::{Hasher128 as _, SipHasher24};
use uuid::Uuid;

/// The size of a key and of a hash, in bytes.
pub(crate) const CHAIN_BYTES: usize = 16;

/// A store's secret key. Valid segment headers and batches cannot be produced without it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key([u8; CHAIN_BYTES]);

/// A keyed hash: of one batch, of a segment header, or of the whole chain of batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Chain([u8; CHAIN_BYTES]);

impl Key {
    /// Creates a key from its stored bytes.
    pub const fn new(bytes: [u8; CHAIN_BYTES]) -> Self {
        Self(bytes)
    }

    /// Generates a random key.
    pub fn generate() -> Self {
        // The version and variant bits of a UUID are fixed. Hashing one UUID under another makes all bits random.
        let seed = Self(Uuid::new_v4().into_bytes());
        Self(seed.hash([Uuid::new_v4().as_bytes()]).0)
    }

    /// Returns the bytes to store. They must stay secret.
    pub const fn as_bytes(&self) -> &[u8; CHAIN_BYTES] {
        &self.0
    }

    /// Returns the keyed hash of the concatenation of `parts`.
    pub fn hash<'a, T: AsRef<[u8]> + ?Sized + 'a>(&self, parts: impl IntoIterator<Item = &'a T>) -> Chain {
        let mut hasher = SipHasher24::new_with_key(&self.0);
        for part in parts {
            hasher.write(part.as_ref());
        }
        Chain(hasher.finish128().as_bytes())
    }

    /// Extends the chain `previous` by a batch whose own hash is `check`.
    pub fn chain(&self, previous: Chain, check: Chain) -> Chain {
        self.hash([&previous.0, &check.0])
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(secret)")
    }
}

impl Chain {
    /// Creates a hash from its stored bytes.
    pub const fn new(bytes: [u8; CHAIN_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes to store.
    pub const fn as_bytes(&self) -> &[u8; CHAIN_BYTES] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_the_reference_vector_however_the_input_is_split() {
        let key = Key::new(std::array::from_fn(|n| u8::try_from(n).unwrap()));
        let message: Vec<u8> = (0..15).collect();
        // The reference implementation's test vector for a message of 15 bytes.
        let expected = [0x54, 0x93, 0xe9, 0x99, 0x33, 0xb0, 0xa8, 0x11, 0x7e, 0x08, 0xec, 0x0f, 0x97, 0xcf, 0xc3, 0xd9];
        assert_eq!(key.hash([&message]).as_bytes(), &expected);
        assert_eq!(key.hash([&message[..7], &message[7..]]).as_bytes(), &expected);
        assert_ne!(Key::new([0; 16]).hash([&message]).as_bytes(), &expected);
        assert_eq!(format!("{key:?}"), "Key(secret)");
    }

    #[test]
    fn generated_keys_differ() {
        assert_ne!(Key::generate(), Key::generate());
    }
}
