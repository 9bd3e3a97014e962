//! Estimates the size of a record after the producer has compressed it: `max.message.bytes` applies to that size.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use rdkafka::ClientConfig;

/// The largest record that is accepted on the strength of its compressed size. Consumers must decompress it in memory.
pub(super) const MAX_UNCOMPRESSED_BYTES: usize = 64 * 1024 * 1024;
/// No larger than librdkafka's blocks, so that the estimate finds no repetition that librdkafka would miss.
const BLOCK_BYTES: usize = 32 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Codec {
    Gzip(u32),
    Snappy,
    Lz4,
    Zstd(i32),
}

impl Codec {
    /// The codec of the producer's batches, or `None` if a topic with this `compression.type` re-encodes them.
    pub(super) fn of(producer: &ClientConfig, topic: Option<&str>) -> Option<Self> {
        let name = producer.get("compression.type").or(producer.get("compression.codec"))?.to_ascii_lowercase();
        let level = producer.get("compression.level").and_then(|level| level.parse::<u8>().ok());
        match name.as_str() {
            name if topic.is_some_and(|topic| topic != "producer" && topic != name) => None,
            "gzip" => Some(Self::Gzip(level.unwrap_or(6).min(9).into())),
            "snappy" => Some(Self::Snappy),
            "lz4" => Some(Self::Lz4),
            "zstd" => Some(Self::Zstd(level.unwrap_or(3).into())),
            _ => None,
        }
    }

    /// A high estimate. librdkafka's encoders differ from these, and a low one would block a decided commit.
    pub(super) fn estimate(self, bytes: &[u8]) -> Option<usize> {
        let blocks = bytes.chunks(BLOCK_BYTES);
        let size = match self {
            Self::Gzip(level) => {
                let mut encoder = GzEncoder::new(Vec::new(), Compression::new(level));
                encoder.write_all(bytes).ok()?;
                encoder.finish().ok()?.len()
            }
            Self::Snappy => {
                let mut encoder = snap::raw::Encoder::new();
                blocks.map(|block| Some(encoder.compress_vec(block).ok()?.len())).sum::<Option<usize>>()?
            }
            Self::Lz4 => blocks.map(|block| lz4_flex::compress(block).len()).sum(),
            Self::Zstd(level) => zstd::bulk::compress(bytes, level).ok()?.len(),
        };
        Some(size + size / 4 + 64)
    }
}
