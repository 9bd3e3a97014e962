//! The `STORE` file, which holds a store's UUID and secret key. It is written once, when the store is created.
//!
//! The code calls the UUID `cluster_id`, even if the store has a single coordinator. The file has 44 bytes, and its
//! numbers are little-endian:
//!
//! | Size in bytes | Field |
//! |---|---|
//! | 4 | `RSTO` |
//! | 4 | The format version, which is 1 |
//! | 16 | The store's UUID |
//! | 16 | The secret key |
//! | 4 | A CRC-32 of all the above |

use uuid::Uuid;

use super::chain::Key;

/// The format version of the whole data directory.
pub(super) const FORMAT: u32 = 1;
/// The number of the first batch of a store.
pub(super) const FIRST_BATCH: u64 = 1;

const MAGIC: &[u8; 4] = b"RSTO";
const LENGTH: usize = 44;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    /// The store's UUID. Each segment of the log repeats it, which reveals a segment of another store.
    pub(super) cluster_id: Uuid,
    /// The secret key for the hashes of the log's segment headers and batches. Without it, a client cannot craft a
    /// payload that recovery would mistake for a batch.
    pub(super) key: Key,
}

impl Identity {
    pub(super) fn random() -> Self {
        Self { cluster_id: Uuid::new_v4(), key: Key::generate() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(LENGTH);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(self.cluster_id.as_bytes());
        bytes.extend_from_slice(self.key.as_bytes());
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Parses the contents of the file. After an error, the caller must reject the directory.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let damaged = || "the file is corrupt; restore a backup".to_owned();
        let (magic, rest) = bytes.split_first_chunk::<4>().ok_or_else(damaged)?;
        let (format, rest) = rest.split_first_chunk::<4>().ok_or_else(damaged)?;
        let format = u32::from_le_bytes(*format);
        // A newer format may have another layout, so report it before checking the rest.
        if magic == MAGIC && format > FORMAT {
            return Err(format!("format {format} is not supported (this build reads {FORMAT}); upgrade ratifyd"));
        }
        let (cluster_id, rest) = rest.split_first_chunk::<16>().ok_or_else(damaged)?;
        let (key, checksum) = rest.split_first_chunk::<16>().ok_or_else(damaged)?;
        let checksummed = bytes.get(..LENGTH - 4).unwrap_or_default();
        let is_valid = checksum == crc32fast::hash(checksummed).to_le_bytes() && magic == MAGIC && format == FORMAT;
        let identity = Self { cluster_id: Uuid::from_bytes(*cluster_id), key: Key::new(*key) };
        is_valid.then_some(identity).ok_or_else(damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_is_forty_four_checksummed_bytes() {
        let identity = Identity { cluster_id: Uuid::from_bytes([7; 16]), key: Key::new([9; 16]) };
        let bytes = identity.encode();
        // The last four bytes are a placeholder. The checksum is compared separately.
        let golden = [&b"RSTO\x01\0\0\0"[..], &[7; 16], &[9; 16], &[0xd0, 0xd0, 0xd0, 0xd0]].concat();
        assert_eq!(bytes[..40], golden[..40]);
        assert_eq!(bytes[40..], crc32fast::hash(&golden[..40]).to_le_bytes());
        assert_eq!(Identity::decode(&bytes), Ok(identity));
        for bit in 0..bytes.len() * 8 {
            let mut corrupted = bytes.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(&corrupted).is_err(), "bit {bit}");
        }
        assert!(Identity::decode(&bytes[..43]).is_err());
        assert!(Identity::decode(&[&bytes[..], &[0]].concat()).is_err());
    }

    #[test]
    fn newer_format_is_reported_with_its_version() {
        let mut bytes = Identity::random().encode();
        // The format version starts at offset 4.
        bytes[4] = 2;
        let text = "format 2 is not supported (this build reads 1); upgrade ratifyd";
        assert_eq!(Identity::decode(&bytes), Err(text.to_owned()));
    }
}
