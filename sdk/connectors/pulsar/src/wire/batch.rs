//! The payload of an entry: compression, and the messages of a batch.

use std::io::{self, Read as _};

use bytes::Bytes;
use magnetar_proto::pb::{CompressionType, MessageMetadata, SingleMessageMetadata};

use super::frame::{put_sized, take_sized};
use crate::PulsarMessage;

pub(crate) const MAX_UNCOMPRESSED_BYTES: u32 = 256 << 20;
/// The messages of a batch and their properties, counted together. Each takes about 500 bytes once it is unpacked.
const MAX_BATCH_ITEMS: usize = 500_000;
/// The key and properties of one message in a batch. They take up to 24 times as much while they are parsed.
const MAX_METADATA_BYTES: u32 = 5 << 20;

/// How a sink compresses each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4.
    Lz4,
    /// zlib.
    Zlib,
    /// Zstandard.
    Zstd,
    /// Snappy.
    Snappy,
}

impl Compression {
    /// `None` if the payload is to be sent as it is.
    pub(crate) fn apply(self, payload: &[u8]) -> Option<(CompressionType, Vec<u8>)> {
        let (kind, compressed) = match self {
            Self::None => return None,
            Self::Lz4 => (CompressionType::Lz4, lz4_flex::block::compress(payload)),
            Self::Zlib => {
                let mut out = Vec::new();
                flate2::read::ZlibEncoder::new(payload, flate2::Compression::default()).read_to_end(&mut out).ok()?;
                (CompressionType::Zlib, out)
            }
            Self::Zstd => (CompressionType::Zstd, zstd::bulk::compress(payload, zstd::DEFAULT_COMPRESSION_LEVEL).ok()?),
            Self::Snappy => (CompressionType::Snappy, snap::raw::Encoder::new().compress_vec(payload).ok()?),
        };
        (compressed.len() < payload.len()).then_some((kind, compressed))
    }
}

/// The reason why a message or a batch of this size is unreadable.
pub(crate) fn too_large(bytes: u64) -> String {
    format!("it has {bytes} bytes, and the limit is 256 MiB; send smaller messages")
}

fn decompress(metadata: &MessageMetadata, payload: Bytes) -> io::Result<Bytes> {
    let kind = CompressionType::try_from(metadata.compression.unwrap_or(0)).map_err(io::Error::other)?;
    if kind == CompressionType::None {
        return Ok(payload);
    }
    if metadata.uncompressed_size() > MAX_UNCOMPRESSED_BYTES {
        return Err(io::Error::other(too_large(metadata.uncompressed_size().into())));
    }
    let mut out = vec![0; metadata.uncompressed_size() as usize];
    let length = match kind {
        CompressionType::Lz4 => lz4_flex::block::decompress_into(&payload, &mut out).map_err(io::Error::other)?,
        CompressionType::Zstd => zstd::bulk::decompress_to_buffer(&payload, &mut out[..])?,
        CompressionType::Snappy => snap::raw::Decoder::new().decompress(&payload, &mut out)?,
        // The Java client flushes its zlib stream without ending it.
        _ => flate2::read::ZlibDecoder::new(&payload[..]).read_exact(&mut out).map(|()| out.len())?,
    };
    if length == out.len() { Ok(out.into()) } else { Err(io::Error::other("its size is not the stated one")) }
}

pub(crate) fn append(batch: &mut Vec<u8>, metadata: &mut SingleMessageMetadata, value: &[u8]) {
    metadata.payload_size = i32::try_from(value.len()).unwrap_or(i32::MAX);
    put_sized(batch, metadata);
    batch.extend_from_slice(value);
}

/// The metadata of the first message of an uncompressed batch.
pub(crate) fn first(mut payload: Bytes) -> Result<SingleMessageMetadata, String> {
    take_sized(&mut payload)
}

/// The messages of an entry, with `None` for each that compaction has removed, or why they are unreadable.
pub(crate) fn messages(metadata: &MessageMetadata, payload: Bytes) -> Result<Vec<Option<PulsarMessage>>, String> {
    if !metadata.encryption_keys.is_empty() {
        return Err("it is encrypted end to end, which this source does not support".to_owned());
    }
    let mut payload = decompress(metadata, payload).map_err(|error| format!("it cannot be decompressed: {error}"))?;
    let Some(count) = metadata.num_messages_in_batch else {
        return Ok(vec![Some(PulsarMessage::from_wire(single(metadata), payload))]);
    };
    let crowded = || {
        format!(
            "its batch of {count} has over {MAX_BATCH_ITEMS} messages and properties together; send smaller batches"
        )
    };
    let count = count.max(1) as usize;
    let mut items_left = MAX_BATCH_ITEMS.checked_sub(count).ok_or_else(crowded)?;
    let mut messages = Vec::new();
    for _ in 0..count {
        if let Some(bytes) = payload.first_chunk().copied().map(u32::from_be_bytes)
            && bytes > MAX_METADATA_BYTES
        {
            return Err(format!("a key and its properties have {bytes} bytes, and the limit is 5 MiB; shorten them"));
        }
        let single: SingleMessageMetadata = take_sized(&mut payload)?;
        items_left = items_left.checked_sub(single.properties.len()).ok_or_else(crowded)?;
        let size = usize::try_from(single.payload_size).ok().filter(|size| *size <= payload.len());
        let value = payload.split_to(size.ok_or("a message exceeds its batch")?);
        messages.push((!single.compacted_out()).then(|| PulsarMessage::from_wire(single, value)));
    }
    Ok(messages)
}

/// The fields of a message that is not in a batch.
pub(crate) fn single(metadata: &MessageMetadata) -> SingleMessageMetadata {
    SingleMessageMetadata {
        properties: metadata.properties.clone(),
        partition_key: metadata.partition_key.clone(),
        partition_key_b64_encoded: metadata.partition_key_b64_encoded,
        null_partition_key: metadata.null_partition_key,
        ordering_key: metadata.ordering_key.clone(),
        event_time: metadata.event_time,
        null_value: metadata.null_value,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use ratified_servers::memory;

    use super::*;

    #[test]
    fn a_damaged_batch_is_unreadable_as_a_whole() {
        let sent = PulsarMessage::new("value ".repeat(20)).key("k").property("a", "b").event_time(7);
        let mut batch = Vec::new();
        (0..3).for_each(|_| append(&mut batch, &mut sent.metadata(), sent.value.as_ref().unwrap()));
        for compression in
            [Compression::None, Compression::Lz4, Compression::Zlib, Compression::Zstd, Compression::Snappy]
        {
            let (kind, payload) = compression.apply(&batch).unwrap_or((CompressionType::None, batch.clone()));
            let compression = Some(kind.into());
            let uncompressed_size = Some(batch.len() as u32);
            let metadata = MessageMetadata {
                compression,
                uncompressed_size,
                num_messages_in_batch: Some(3),
                ..Default::default()
            };
            for length in 0..=payload.len() {
                let found = messages(&metadata, payload[..length].to_vec().into());
                assert!(
                    found == Ok(vec![Some(sent.clone()); 3]) || (found.is_err() && length < payload.len()),
                    "{kind:?} {length}"
                );
            }
        }
    }

    #[test]
    fn a_batch_that_expands_beyond_a_limit_is_unreadable() {
        if !memory::is_alone() {
            return;
        }
        let _cap = memory::cap();
        // One message with this many empty properties.
        let with_properties = |count: u32| [&(2 * count).to_be_bytes()[..], &[0x0a, 0].repeat(count as usize)].concat();
        for (batch, count, stated_bytes, expected) in [
            (vec![0; 1000], 1, Some(u32::MAX), "the limit is 256 MiB"),
            (vec![0; 20_000_000], 5_000_000, None, "send smaller batches"),
            (with_properties(100_000).repeat(50), 50, None, "send smaller batches"),
            (with_properties(10_000_000), 1, None, "the limit is 5 MiB"),
        ] {
            let (kind, payload) = Compression::Zstd.apply(&batch).unwrap();
            let metadata = MessageMetadata {
                compression: Some(kind.into()),
                uncompressed_size: stated_bytes.or(Some(batch.len() as u32)),
                num_messages_in_batch: Some(count),
                ..Default::default()
            };
            let why = messages(&metadata, payload.into()).map(drop).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
