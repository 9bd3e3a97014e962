//! JSON Lines as the source of a job.

pub(crate) mod columns;

use std::{marker::PhantomData, path::PathBuf};

use ratified_protocol::beginning;
use ratified_runtime::{
    job::{JobInput, JobSource},
    spi::{JobHooks, LongNumbers},
    value::{Json, from_json},
};
use serde::de::DeserializeOwned;

use self::columns::JsonColumns;
use crate::{
    bytes::{encoding::TextEncoding, json_array::Arrays},
    lines::source::LineSource,
    records::{path_columns::PathColumns, record::file_record_methods},
    sources::file::FileSource,
};

/// serde's message may repeat a whole value.
const MAX_REASON_BYTES: usize = 1000;

/// Reads a file with one JSON value per line, each as a `T`. Blank lines are skipped, and any other line that is not a
/// `T` is an unreadable record. To read it outside a job, convert it to a [`FileSource`].
///
/// # Objects without line ends
/// Objects may also follow each other on one line, as Firehose writes them, or be indented over several. Each is a
/// record, and counts as one line.
///
/// # Broken values
/// A bad line of JSON Lines is an unreadable record, and affects no other line. Invalid JSON that shares or spans lines
/// [stops the job](super::FileSourceError::BrokenJson), because its end is unknown:
///
/// * It *shares a line* if it follows an object on its line, or if that line contains `}{"`.
/// * It *spans lines* if its first line leaves a bracket open, and the next line cannot be a new record. That is a line
///   which is indented further, starts with a quote, `,`, `]` or `}`, is a number, a boolean or null, or is a whole
///   value and a comma. After a first line that ends with `[`, `,` or `:`, a line that starts with `{` may be either a
///   nested object or a record. The test then moves on to the following line, for up to 1,000 lines.
///
/// Correct the object, and restart. For a single file, the `skip` command instead makes one dead letter of all text up
/// to the next line that starts with a `{` that is not nested. That includes any later objects on the same line.
///
/// In a growing file, a complete record after a truncated line is read at once, without waiting for a later `]`.
///
/// # Limits
/// Values may be nested 127 levels deep. A line above [`max_line_bytes`](Self::max_line_bytes) is an unreadable record.
/// A longer document that is the whole file, shares its line or spans lines is a
/// [bad file](super::FileSourceError::DocumentTooLong), which loads once the limit is raised.
///
/// # Arrays
/// If a file is one JSON array of objects, its elements are the records, and each counts as a line. The array is
/// checked to its end before its first record, in constant memory. An unmatched quote or bracket then stops the job, as
/// does a comment or other text before an indented array. A longer array with the same start may replace the file.
///
/// An array among other records is one record, even if it spans lines. So is any array in these cases:
///
/// * The file's first line is a whole array, and more lines follow.
/// * `T` is a sequence, such as a `Vec` or a tuple.
/// * `T` takes any JSON, as `serde_json::Value` does, and the source is one file with `follow` or `require_line_end`.
#[derive(Debug)]
pub struct JsonLinesSource<T> {
    pub(crate) lines: LineSource,
    pub(crate) columns: PathColumns,
    value: PhantomData<fn() -> T>,
}

impl<T> JsonLinesSource<T> {
    /// Creates the source. The file is opened when the job starts.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            lines: LineSource::new(path).skip_blank_lines(true),
            columns: PathColumns::default(),
            value: PhantomData,
        }
    }

    /// See [`LineSource::max_line_bytes`].
    #[must_use]
    pub fn max_line_bytes(self, bytes: usize) -> Self {
        Self { lines: self.lines.max_line_bytes(bytes), ..self }
    }

    /// See [`LineSource::encoding`].
    #[must_use]
    pub fn encoding(self, encoding: TextEncoding) -> Self {
        Self { lines: self.lines.encoding(encoding), ..self }
    }

    /// See [`LineSource::follow`].
    #[must_use]
    pub fn follow(self, follow: bool) -> Self {
        Self { lines: self.lines.follow(follow), ..self }
    }

    /// See [`LineSource::require_line_end`].
    #[must_use]
    pub fn require_line_end(self, require: bool) -> Self {
        Self { lines: self.lines.require_line_end(require), ..self }
    }

    /// Adds each folder of a file's path that is named like `day=2026-03-01` as a field, unless the object has that
    /// field.
    ///
    /// The value is percent-decoded, and `__HIVE_DEFAULT_PARTITION__` is null. It is a string, unless the struct's
    /// field or the batch's column is a number or a boolean.
    #[must_use]
    pub fn partition_columns(mut self, adds: bool) -> Self {
        self.columns.has_partitions = adds;
        self
    }

    /// Adds the file's path or URL as a field. An object that has this field is an unreadable record.
    #[must_use]
    pub fn filename_column(mut self, name: impl Into<String>) -> Self {
        self.columns.filename = Some(name.into());
        self
    }
}

/// Parses a line as [`JsonLinesSource`] does.
///
/// # Errors
/// The reason for the line's dead letter.
pub fn parse_json_line<T: DeserializeOwned>(line: &str) -> Result<T, String> {
    from_json(line).map_err(|error| {
        // Tracking the path of the bad field is slow, so only a line that has failed is parsed again for it. `exact` is
        // the deserializer behind `from_json`. Unlike serde_json, it also fails on a number that would be rounded.
        let plain = || serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_str(line)).err();
        let exact = || serde_path_to_error::deserialize::<_, T>(Json::new(line, &LongNumbers::default())).err();
        let tracked = if error.is_data() { plain().or_else(exact) } else { None };
        let reason = match tracked {
            Some(tracked) if tracked.path().iter().next().is_some() => format!("{}: {error}", tracked.path()),
            Some(_) => error.to_string(),
            None => format!("invalid JSON: {error}"),
        };
        // The parser saw only this line, so its "line 1" would contradict the line number in the dead letter.
        beginning(&reason, MAX_REASON_BYTES).replace(" at line 1 column ", " at column ")
    })
}

impl<T: DeserializeOwned + 'static> From<JsonLinesSource<T>> for FileSource<T> {
    fn from(source: JsonLinesSource<T>) -> Self {
        source.lines.of_json(Arrays::of::<T>()).decoded(move |mut lines| {
            let columns = JsonColumns::for_type::<T>(&source.columns.of(lines.input().facts()));
            lines.parsed(move |line| parse_json_line(&columns.add_to(line)?))
        })
    }
}

impl<T: DeserializeOwned + Send + 'static> JobSource for JsonLinesSource<T> {
    type Source = FileSource<T>;
    type Value = T;

    file_record_methods!();

    fn into_input(self) -> JobInput<Self::Source> {
        FileSource::from(self).hooked()
    }
}
