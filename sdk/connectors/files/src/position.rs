//! The stored position of a file source.

use std::fmt;

use ratified_runtime::author::Version;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        MapAccess, SeqAccess, Visitor,
        value::{MapAccessDeserializer, SeqAccessDeserializer},
    },
};

/// A position between two records of a file. The checksum identifies the file, whatever its path or inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize)]
pub struct FilePosition {
    /// The number of bytes read.
    pub offset: u64,
    /// The number of lines read, including the header.
    pub lines: u64,
    /// The CRC-32 of the bytes read.
    pub crc32: u32,
}

/// Unknown fields are ignored. An incompatible format must write `version`, which is 1 when absent.
#[derive(Deserialize)]
struct Stored {
    offset: u64,
    lines: u64,
    crc32: u32,
    #[serde(default, rename = "version")]
    _version: Version<1>,
}

impl<'de> Deserialize<'de> for FilePosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Formats without field names, such as bincode, read as many values as are listed here.
        let Stored { offset, lines, crc32, .. } =
            deserializer.deserialize_struct("FilePosition", &["offset", "lines", "crc32"], StoredVisitor)?;
        Ok(Self { offset, lines, crc32 })
    }
}

struct StoredVisitor;

impl<'de> Visitor<'de> for StoredVisitor {
    type Value = Stored;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a file position")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Stored, A::Error> {
        Stored::deserialize(MapAccessDeserializer::new(map))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Stored, A::Error> {
        Stored::deserialize(SeqAccessDeserializer::new(seq))
    }
}
