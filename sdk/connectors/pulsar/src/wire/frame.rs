//! Frames. `magnetar-proto`'s own decoder rejects a frame above 5 MiB, which a broker sends for its largest messages.

use bytes::{Buf as _, BufMut as _, Bytes};
use magnetar_proto::pb::{BaseCommand, MessageMetadata};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::error::{Error, Result};

const MAX_FRAME_BYTES: u32 = 256 << 20;
const CHECKSUM_MAGIC: [u8; 2] = [0x0e, 0x01];

pub(super) fn encode(command: &BaseCommand, message: Option<(&MessageMetadata, &[u8])>) -> Bytes {
    let mut frame = Vec::with_capacity(256 + message.map_or(0, |(_, payload)| payload.len()));
    frame.put_u32(0);
    put_sized(&mut frame, command);
    if let Some((metadata, payload)) = message {
        frame.put_slice(&CHECKSUM_MAGIC);
        let checksum_at = frame.len();
        frame.put_u32(0);
        put_sized(&mut frame, metadata);
        frame.put_slice(payload);
        fill(&mut frame, checksum_at, crc32c::crc32c);
    }
    fill(&mut frame, 0, |rest| rest.len() as u32);
    frame.into()
}

/// Sets four bytes to a function of all that follow them.
fn fill(frame: &mut [u8], at: usize, value: impl FnOnce(&[u8]) -> u32) {
    if let Some((field, rest)) = frame.get_mut(at..).and_then(<[u8]>::split_first_chunk_mut) {
        *field = value(rest).to_be_bytes();
    }
}

pub(super) fn put_sized(out: &mut Vec<u8>, message: &impl prost::Message) {
    out.put_u32(message.encoded_len() as u32);
    // A vector has space for any message.
    let _ = message.encode(out);
}

pub(super) fn take_sized<M: prost::Message + Default>(bytes: &mut Bytes) -> Result<M, String> {
    let length = bytes.try_get_u32().ok().map(|length| length as usize).filter(|length| *length <= bytes.len());
    M::decode(bytes.split_to(length.ok_or("a length exceeds the data")?)).map_err(|error| error.to_string())
}

/// A command, and the rest of its frame.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<(Box<BaseCommand>, Bytes)> {
    let closed = |error| Error::Unavailable(format!("the connection was closed: {error}"));
    let length = stream.read_u32().await.map_err(closed)?;
    if length > MAX_FRAME_BYTES {
        return Err(Error::Permanent(format!(
            "the server does not speak Pulsar's protocol, or has sent a frame of {length} bytes, above the limit of \
             256 MiB; check the port and the URL's scheme"
        )));
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await.map_err(closed)?;
    let mut frame = Bytes::from(frame);
    Ok((Box::new(take_sized(&mut frame).map_err(Error::protocol)?), frame))
}

/// The metadata and the payload of an entry, and why they cannot be trusted.
pub(super) fn decode_entry(mut bytes: Bytes) -> (MessageMetadata, Bytes, Option<String>) {
    let mut damage = None;
    if bytes.starts_with(&CHECKSUM_MAGIC) {
        bytes.advance(CHECKSUM_MAGIC.len());
        damage = (bytes.try_get_u32().ok() != Some(crc32c::crc32c(&bytes))).then(|| "its checksum is wrong".to_owned());
    }
    let whole = bytes.clone();
    match take_sized(&mut bytes) {
        Ok(metadata) => (metadata, bytes, damage),
        Err(why) => (MessageMetadata::default(), whole, damage.or(Some(why))),
    }
}
