//! File formats, which encode records as the bytes of a file.

use std::marker::PhantomData;

use ratified_runtime::{
    Cause, CheckpointHint, ErrorScope, RecordSize, SinkError,
    author::json_line,
    spi::{BlockFormat, EncodedBlock},
};
use serde::Serialize;

/// The default size limit of a [`JsonLines`] record: 1 MiB.
pub const DEFAULT_MAX_RECORD_BYTES: usize = 1024 * 1024;

/// A file format. Each file gets its own [`Encoder`].
///
/// To state the scope of an error, wrap one: `Cause::new(SinkError::invalid_record(why))`.
///
/// Implement `borrowed_rows` if you can. Otherwise a rejected record makes the job replay its transform.
pub trait Format<R>: Send + Sync + 'static {
    /// The extension of the objects, without the dot: 1..=16 letters and digits.
    fn extension(&self) -> &str;

    /// The media type that objects are stored with.
    fn content_type(&self) -> &str;

    /// Creates the encoder for a new file.
    ///
    /// # Errors
    /// The format is misconfigured. The job stops.
    fn encoder(&self) -> Result<Box<dyn Encoder<R>>, Cause>;

    /// The most records to pass to one [`Encoder::write_borrowed`] call. Borrowing lets a job recover from a rejected
    /// record without running its transform again. The default, 0, means that the encoders must own their records.
    fn borrowed_rows(&self) -> usize {
        0
    }

    /// The format of the blocks that the encoders' `write_block` takes.
    #[doc(hidden)]
    fn block_format(&self) -> Option<BlockFormat<R>> {
        None
    }

    /// The checkpoint limits that give files of a useful size. Default: no preference.
    fn checkpoint_hint(&self) -> CheckpointHint {
        CheckpointHint::default()
    }

    /// The size of a record that holds many rows. Default: `None`, which counts as one row.
    fn record_size(&self, record: &R) -> Option<RecordSize> {
        let _ = record;
        None
    }

    /// See [`Capabilities::record_content`](ratified_runtime::author::Capabilities::record_content). Default: `None`.
    fn record_content(&self, record: &R) -> Option<Vec<u8>> {
        let _ = record;
        None
    }

    /// Validates one record. A job calls this after a rejection, to find all invalid records in one pass.
    ///
    /// # Errors
    /// The record cannot be encoded. The default accepts every record.
    fn check_record(&self, record: &R) -> Result<(), Cause> {
        let _ = record;
        Ok(())
    }

    /// Whether all records pass `check_record`, for a format that checks a batch faster than its records.
    #[doc(hidden)]
    fn accepts_all(&self, _records: &[R]) -> bool {
        false
    }
}

/// Encodes the records of one file. Bytes appended to `out` are uploaded and cannot be changed later.
pub trait Encoder<R>: Send {
    /// Accepts a record, and appends its bytes to `out` now or in a later call.
    ///
    /// # Errors
    /// The transaction is aborted.
    fn write(&mut self, record: R, out: &mut Vec<u8>) -> Result<(), Cause>;

    /// Like [`write`](Self::write), for up to [`Format::borrowed_rows`] records that the caller keeps.
    ///
    /// # Errors
    /// As for `write`. The default always fails.
    fn write_borrowed(&mut self, records: &[R], out: &mut Vec<u8>) -> Result<(), Cause> {
        let _ = (records, out);
        Err(misconfigured("the format sets borrowed_rows, but its encoder does not implement write_borrowed"))
    }

    /// Like `write`, for records in the format's `block_format`.
    #[doc(hidden)]
    fn write_block(&mut self, _block: &EncodedBlock, _out: &mut Vec<u8>) -> Result<(), Cause> {
        Err(misconfigured("the format has a block format, but its encoder does not implement write_block"))
    }

    /// An estimate of the bytes not yet appended to `out`, used for file and buffer limits. Default: 0.
    fn held_bytes(&self) -> usize {
        0
    }

    /// The uncompressed size of all records so far, from which a job estimates its memory use. With the default,
    /// `None`, it counts the bytes appended to `out`.
    fn input_bytes(&self) -> Option<u64> {
        None
    }

    /// Appends the remaining bytes and any footer.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    fn finish(self: Box<Self>, out: &mut Vec<u8>) -> Result<(), Cause>;
}

pub(super) fn scoped(cause: Cause, scope: ErrorScope) -> Cause {
    match SinkError::Rejected(cause).or_scope(scope) {
        SinkError::Rejected(cause) => cause,
        other => Cause::new(other),
    }
}

/// An error for which no record is to blame.
pub(super) fn misconfigured(why: impl ToString) -> Cause {
    scoped(Cause::new(why.to_string()), ErrorScope::Sink)
}

pub(super) fn invalid_record(why: String) -> Cause {
    scoped(Cause::new(why), ErrorScope::Record)
}

/// One line of JSON per record, in `.jsonl` objects. A record with a NaN or an infinity, which would become `null`, is
/// rejected.
#[derive(Debug, Clone)]
pub struct JsonLines<R> {
    max_record_bytes: usize,
    record: PhantomData<fn(R)>,
}

impl<R> JsonLines<R> {
    /// Creates the format with the limit [`DEFAULT_MAX_RECORD_BYTES`].
    pub fn new() -> Self {
        Self { max_record_bytes: DEFAULT_MAX_RECORD_BYTES, record: PhantomData }
    }

    /// Sets the size above which an encoded record, including its line end, is rejected.
    #[must_use]
    pub fn max_record_bytes(mut self, bytes: usize) -> Self {
        self.max_record_bytes = bytes;
        self
    }
}

impl<R> Default for JsonLines<R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<R: Serialize + Send + 'static> Format<R> for JsonLines<R> {
    fn extension(&self) -> &'static str {
        "jsonl"
    }

    fn content_type(&self) -> &'static str {
        "application/x-ndjson"
    }

    fn encoder(&self) -> Result<Box<dyn Encoder<R>>, Cause> {
        Ok(Box::new(JsonEncoder { max_record_bytes: self.max_record_bytes }))
    }

    fn borrowed_rows(&self) -> usize {
        1
    }

    fn record_content(&self, record: &R) -> Option<Vec<u8>> {
        ratified_runtime::author::json_content(record)
    }

    fn check_record(&self, record: &R) -> Result<(), Cause> {
        self.encoder()?.write_borrowed(std::slice::from_ref(record), &mut Vec::new())
    }
}

struct JsonEncoder {
    max_record_bytes: usize,
}

impl JsonEncoder {
    fn append(&self, record: &impl Serialize, out: &mut Vec<u8>) -> Result<(), Cause> {
        let before = out.len();
        json_line(record, out).map_err(|cause| scoped(cause, ErrorScope::Record))?;
        let added = out.len().saturating_sub(before);
        let limit = self.max_record_bytes;
        if added > limit {
            return Err(invalid_record(format!(
                "a record of {added} bytes exceeds the limit of {limit}; raise max_record_bytes"
            )));
        }
        Ok(())
    }
}

impl<R: Serialize> Encoder<R> for JsonEncoder {
    fn write(&mut self, record: R, out: &mut Vec<u8>) -> Result<(), Cause> {
        self.append(&record, out)
    }

    fn write_borrowed(&mut self, records: &[R], out: &mut Vec<u8>) -> Result<(), Cause> {
        records.iter().try_for_each(|record| self.append(record, out))
    }

    fn finish(self: Box<Self>, _: &mut Vec<u8>) -> Result<(), Cause> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ratified_files::MAX_BAD_BYTES;

    use super::*;

    #[test]
    fn a_record_is_one_line_up_to_its_size_limit() {
        let format = JsonLines::new().max_record_bytes(6);
        let mut encoder = format.encoder().unwrap();
        let mut out = Vec::new();
        encoder.write("abc", &mut out).unwrap();
        assert_eq!(out, b"\"abc\"\n");
        let error = encoder.write("abcd", &mut out).unwrap_err();
        assert_eq!(error.to_string(), "a record of 7 bytes exceeds the limit of 6; raise max_record_bytes");
    }

    #[test]
    fn the_largest_bad_line_fits_by_default() {
        let record = ("\u{1}".repeat(MAX_BAD_BYTES), vec![255_u8; MAX_BAD_BYTES]);
        assert!(JsonLines::new().check_record(&record).is_ok());
    }

    #[test]
    fn a_record_that_json_would_change_is_rejected() {
        let mut encoder = JsonLines::new().encoder().unwrap();
        let error = encoder.write(f64::NAN, &mut Vec::new()).unwrap_err().to_string();
        assert_eq!(error, "NaN is not valid JSON; convert it to a string or to None");
    }
}
