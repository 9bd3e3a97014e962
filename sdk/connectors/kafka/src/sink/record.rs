//! [`KafkaRecord`], and the format in which it is staged until the commit. A staged record is a *row*:
//!
//! ```text
//! length u32 | target u16 | partition i32 | timestamp i64 or i64::MIN | key | value | headers u16 | (name value)*
//! ```
//!
//! `target` is an index into the handle's topics. The key, the value, and each header's name and value are a `u32`
//! length followed by the bytes; `u32::MAX` means null. All numbers are little-endian. Bytes after the headers are
//! ignored, so optional fields can be appended. Any other change needs a new `row_format` in the handle.

use std::{sync::Arc, time::UNIX_EPOCH};

use bytes::Bytes;

use super::codec::{Codec, MAX_UNCOMPRESSED_BYTES};

/// The maximum number of headers in a record.
pub const MAX_HEADERS: usize = 1000;
/// An upper bound on the bytes that Kafka adds to a key, value and headers: the record's framing and a batch header.
const OVERHEAD_BYTES: usize = 128;
const HEADER_OVERHEAD_BYTES: usize = 10;
const NONE: u32 = u32::MAX;
const NO_TIMESTAMP: i64 = i64::MIN;
const LENGTH_BYTES: usize = 4;

/// A record to publish to one of the sink's topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaRecord {
    pub(super) topic: Arc<str>,
    pub(super) partition: Option<i32>,
    pub(super) is_broadcast: bool,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(String, Option<Bytes>)>,
    pub(super) timestamp_ms: Option<i64>,
}

impl KafkaRecord {
    /// Creates a record without a key.
    pub fn new(topic: impl Into<Arc<str>>, value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::empty(topic) }
    }

    /// Creates a tombstone, which deletes the key from a compacted topic.
    pub fn tombstone(topic: impl Into<Arc<str>>, key: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..Self::empty(topic) }
    }

    pub(crate) fn of(
        topic: Arc<str>,
        key: Option<Bytes>,
        value: Option<Bytes>,
        headers: Vec<(String, Option<Bytes>)>,
        timestamp_ms: Option<i64>,
    ) -> Self {
        Self { topic, partition: None, is_broadcast: false, key, value, headers, timestamp_ms }
    }

    fn empty(topic: impl Into<Arc<str>>) -> Self {
        Self::of(topic.into(), None, None, Vec::new(), None)
    }

    /// Sets the key. Unless a partition is set, the key selects the same partition as in Kafka's Java producer.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header, up to [`MAX_HEADERS`].
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), Some(value.into())));
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. Default: the time of publication.
    #[must_use]
    pub fn timestamp_ms(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Sets the partition.
    #[must_use]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self.is_broadcast = false;
        self
    }

    /// Writes a copy to every partition, for a record that each partition's consumer needs, such as a truncation. In a
    /// compacted topic, such a record gets the key `{}` if it has none.
    #[must_use]
    pub fn all_partitions(mut self) -> Self {
        self.partition = None;
        self.is_broadcast = true;
        self
    }

    /// Returns an upper bound on the record's size in a topic, if it is alone in its batch.
    pub(super) fn wire_bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.len() + length(value));
        OVERHEAD_BYTES + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }

    /// As `wire_bytes`, with the value compressed.
    pub(super) fn compressed_bytes(&self, codec: Codec) -> Option<usize> {
        let value = self.value.as_deref().filter(|value| value.len() <= MAX_UNCOMPRESSED_BYTES)?;
        Some(self.wire_bytes() - value.len() + codec.estimate(value)?)
    }

    /// Appends the record as a row. Returns `None` if it has too many headers, or its length does not fit a `u32`.
    pub(super) fn stage(&self, target: u16, partition: i32, out: &mut Vec<u8>) -> Option<()> {
        let headers = u16::try_from(self.headers.len()).ok().filter(|count| usize::from(*count) <= MAX_HEADERS)?;
        // The row is longer than each of its fields, so this check covers their lengths too.
        let length = u32::try_from(self.staged_bytes()).ok().filter(|length| *length < NONE)?;
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&target.to_le_bytes());
        out.extend_from_slice(&partition.to_le_bytes());
        out.extend_from_slice(&self.timestamp_ms.unwrap_or(NO_TIMESTAMP).to_le_bytes());
        put(out, self.key.as_deref());
        put(out, self.value.as_deref());
        out.extend_from_slice(&headers.to_le_bytes());
        for (name, value) in &self.headers {
            put(out, Some(name.as_bytes()));
            put(out, value.as_deref());
        }
        Some(())
    }

    /// The bytes that `stage` appends. A direct writer counts the same.
    pub(super) fn row_bytes(&self) -> usize {
        LENGTH_BYTES + self.staged_bytes()
    }

    pub(super) fn as_row(&self, partition: i32) -> Row<'_> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        let key = self.key.as_deref();
        let value = self.value.as_deref();
        Row { target: 0, partition, timestamp_ms: self.timestamp_ms, key, value, headers }
    }

    fn staged_bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| LENGTH_BYTES + bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| LENGTH_BYTES + name.len() + length(value));
        // The numbers are the sizes of the target, the partition, the timestamp and the header count.
        2 + 4 + 8 + length(&self.key) + length(&self.value) + 2 + headers.sum::<usize>()
    }
}

pub(super) fn now_ms() -> i64 {
    i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}

fn put(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let length = bytes.map_or(NONE, |bytes| u32::try_from(bytes.len()).unwrap_or(NONE));
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes.unwrap_or_default());
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row<'a> {
    pub(super) target: usize,
    pub(super) partition: i32,
    pub(super) timestamp_ms: Option<i64>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damaged;

impl<'a> Row<'a> {
    /// Parses the first row, and returns it with the remaining bytes. Returns `None` if the row is incomplete.
    pub(super) fn first(staged: &'a [u8]) -> Result<Option<(Self, &'a [u8])>, Damaged> {
        let mut rest = staged;
        let Some(length) = number(&mut rest).map(u32::from_le_bytes) else { return Ok(None) };
        let Some((mut row, rest)) = rest.split_at_checked(length as usize) else { return Ok(None) };
        let read = Self::read(&mut row).ok_or(Damaged)?;
        Ok(Some((read, rest)))
    }

    fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let target = u16::from_le_bytes(number(rest)?);
        let partition = i32::from_le_bytes(number(rest)?);
        let timestamp_ms = Some(i64::from_le_bytes(number(rest)?)).filter(|at| *at != NO_TIMESTAMP);
        let key = take(rest)?;
        let value = take(rest)?;
        let count = u16::from_le_bytes(number(rest)?);
        let header = |_| Some((std::str::from_utf8(take(rest)??).ok()?, take(rest)?));
        let headers = if count == 0 { Vec::new() } else { (0..count).map(header).collect::<Option<_>>()? };
        Some(Self { target: target.into(), partition, timestamp_ms, key, value, headers })
    }
}

fn number<const BYTES: usize>(rest: &mut &[u8]) -> Option<[u8; BYTES]> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*number)
}

/// Reads a length and that many bytes. The outer `None` is for cut-off input, and the inner one for a null field.
#[allow(clippy::option_option, reason = "a value that is missing is not one that is cut off")]
fn take<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = u32::from_le_bytes(number(rest)?);
    if length == NONE {
        return Some(None);
    }
    let (bytes, after) = rest.split_at_checked(length as usize)?;
    *rest = after;
    Some(Some(bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn staged(record: &KafkaRecord) -> Vec<u8> {
        let mut out = Vec::new();
        record.stage(7, 3, &mut out).unwrap();
        out
    }

    #[test]
    fn a_record_is_read_back_as_it_was_staged() {
        let record = KafkaRecord::new("t", "v").key("k").header("h", "x").timestamp_ms(-5);
        let mut two = staged(&record);
        two.extend(staged(&KafkaRecord::tombstone("t", "")));
        let (first, rest) = Row::first(&two).unwrap().unwrap();
        let headers = vec![("h", Some(&b"x"[..]))];
        let expected =
            Row { target: 7, partition: 3, timestamp_ms: Some(-5), key: Some(b"k"), value: Some(b"v"), headers };
        assert_eq!(first, expected);
        let (second, rest) = Row::first(rest).unwrap().unwrap();
        // An empty key is not null, and a null value is not empty.
        assert_eq!((second.key, second.value, second.timestamp_ms), (Some(&b""[..]), None, None));
        assert_eq!((Row::first(rest), Row::first(&two[..two.len() - 1]).unwrap().is_some()), (Ok(None), true));
    }

    #[test]
    fn an_incomplete_row_needs_more_bytes_and_a_damaged_row_is_rejected() {
        let whole = staged(&KafkaRecord::new("t", "value").header("h", "x"));
        for end in 0..whole.len() {
            assert_eq!(Row::first(&whole[..end]), Ok(None), "{end}");
        }
        let mut longer = whole.clone();
        longer[0] += 1;
        longer.push(0);
        assert_eq!(Row::first(&longer), Row::first(&whole), "an appended field is ignored");
        let mut shorter = whole.clone();
        shorter[0] -= 1;
        let mut not_utf8 = whole.clone();
        let name = whole.len() - 6;
        assert_eq!(not_utf8[name], b'h');
        not_utf8[name] = 0xff;
        for damaged in [shorter, not_utf8] {
            assert_eq!(Row::first(&damaged), Err(Damaged));
        }
    }

    #[test]
    fn headers_are_accepted_up_to_their_limit() {
        let with = |count| (0..count).fold(KafkaRecord::new("t", "v"), |record, _| record.header("h", ""));
        assert!(with(MAX_HEADERS).stage(0, 0, &mut Vec::new()).is_some());
        let mut out = Vec::new();
        assert_eq!((with(MAX_HEADERS + 1).stage(0, 0, &mut out), out.len()), (None, 0));
    }

    proptest! {
        #[test]
        fn every_record_is_read_back(
            key: Option<Vec<u8>>, value: Option<Vec<u8>>, headers: Vec<(String, Option<Vec<u8>>)>,
            timestamp_ms: Option<i64>,
        ) {
            prop_assume!(timestamp_ms != Some(i64::MIN));
            let bytes = |bytes: Option<Vec<u8>>| bytes.map(Bytes::from);
            let headers: Vec<_> = headers.into_iter().map(|(name, value)| (name, bytes(value))).collect();
            let record = KafkaRecord::of("t".into(), bytes(key), bytes(value), headers, timestamp_ms);
            let staged = staged(&record);
            let (row, rest) = Row::first(&staged).unwrap().unwrap();
            prop_assert!(rest.is_empty());
            prop_assert_eq!((row.key, row.value), (record.key.as_deref(), record.value.as_deref()));
            prop_assert_eq!(row.timestamp_ms, record.timestamp_ms);
            let headers: Vec<_> =
                record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
            prop_assert_eq!(row.headers, headers);
        }
    }
}
