//! Chooses a key's partition as Apache's Java client does.

/// The Java client's `HashingScheme`. All producers of a topic must use the same one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hashing {
    /// `String.hashCode`, the Java client's default.
    #[default]
    JavaString,
    /// `Murmur3_32Hash`.
    Murmur3,
}

impl Hashing {
    pub(super) fn partition(self, key: &str, partitions: usize) -> usize {
        let hash = match self {
            Self::JavaString => {
                key.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
            }
            // Reading a slice cannot fail.
            Self::Murmur3 => murmur3::murmur3_32(&mut key.as_bytes(), 0).unwrap_or(0),
        };
        (hash & 0x7fff_ffff) as usize % partitions.max(1)
    }
}
