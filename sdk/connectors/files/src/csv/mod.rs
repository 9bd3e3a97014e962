//! CSV as the source of a job.

mod cells;
pub(crate) mod columns;
mod delimiter;
pub(crate) mod error;
mod header;
mod infer;
mod quotes;
pub(crate) mod reader;
mod record;
pub(crate) mod row;
pub(crate) mod rows;
pub(crate) mod settings;
pub(crate) mod shape;
mod size;
mod split;
mod unread;
mod values;

use std::{
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{JobInput, JobSource, Read, Source, SourceCapabilities},
    spi::{JobHooks, LagProbe, Polling, SourceHooks, Wakeup},
};
use serde::de::DeserializeOwned;

use self::{
    reader::RowReader,
    row::{BadRow, Row},
    settings::Settings,
    shape::Shape,
};
use crate::{
    bytes::encoding::TextEncoding,
    position::FilePosition,
    records::{
        cursor::{Cursor, cursor_methods},
        record::file_record_methods,
        text_columns::TextColumns,
    },
    sources::file::FileSource,
};

/// Reads a CSV file (RFC 4180), returning each row as a `T` or a [`BadRow`].
///
/// Needs the feature `csv`.
///
/// Struct fields match columns by name, ignoring case, spaces, `_` and `-`. Tuples and vectors match by position. Empty
/// lines are skipped. A problem that is not confined to one row, such as a missing column, the wrong delimiter or an
/// unmatched quote, stops the source with a [`FileSourceError`](crate::FileSourceError).
///
/// * Booleans may be spelt `TRUE`, `yes` or `1`. An integer may be spelt `12.0`, but not `0x10`.
/// * Excel's `sep=` line sets the delimiter.
/// * Delimiters and title rows are detected by the expected column names. Maps, tuples and structs with
///   `#[serde(flatten)]` do not expose theirs, so list them in [`require_columns`](Self::require_columns).
/// * Two stray quotes that together form a valid row cannot be detected, unless you set
///   [`max_record_lines`](Self::max_record_lines) to 1.
/// * When the file is read as batches, a row with a line break in a field is a batch of its own.
///
/// [`FileSource`](crate::FileSource) describes compression, growing files and rotation.
///
/// # Row types
/// | Type | Reads | Without a header |
/// |---|---|---|
/// | A struct | Its columns by name | Its fields in order |
/// | A map or `serde_json::Value` | All columns by name | The keys are `column_1`, `column_2` and so on |
/// | An enum with `#[serde(tag)]` or `#[serde(untagged)]`, or a struct with `#[serde(flatten)]` | Its columns by name | Needs [`column_names`](Self::column_names) |
/// | A `Vec` | All columns in order | The same |
/// | A tuple | The first columns, as in the `csv` crate | The same |
/// | A number, a string or a plain enum | The only column. A file with more stops the job | The same |
/// | A newtype or an `Option` | Its inner type. A row of empty cells is `None` | As its inner type |
///
/// `Value` gets `250` and `1.50` as numbers and `true` as a boolean, but `007` and an empty cell as text.
///
/// # Enums and flattened structs
/// serde hides the names and the types of their fields, so stricter rules apply. To avoid them, read a plain struct and
/// convert it with `#[serde(try_from)]`.
///
/// * `7`, `1.50` and `true` are numbers and booleans. A cell that a number would change is text, such as `007` or a
///   number with too many digits. So are `TRUE` and an empty cell. A row is bad if a field rejects that, as
///   `Option<u32>` rejects an empty cell. The fields beside a `#[serde(flatten)]` field read cells as in a plain
///   struct.
/// * A `String` field that gets a number stops the job. List its column in [`text_columns`](Self::text_columns).
/// * A column needs its field's exact name, unless [`require_columns`](Self::require_columns) lists the field.
/// * A value that no field reads stops the job, unless its column is listed there or [ignored](Self::ignore_column).
///   So does one in a flattened `Option`, which serde silently makes `None` at a bad cell.
///
/// # Unusual files
///
/// | The file has | Result | Option |
/// |---|---|---|
/// | Title rows above the header | Skipped | `skip_lines` |
/// | Quotes that are plain text | Read as CSV quoting | `quoting(false)`, or `infer_quoting` for TSV |
/// | Quotes written as `\"`, as by Spark | Dead letters, or the job stops | `escape(b'\\')` |
#[derive(Debug)]
pub struct CsvSource<T> {
    pub(crate) cursor: Cursor<RowReader>,
    pub(crate) settings: Settings,
    row: PhantomData<fn() -> T>,
}

impl<T> CsvSource<T> {
    /// Creates the source. The file is opened when the job starts.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { cursor: Cursor::new(path.into()), settings: Settings::default(), row: PhantomData }
    }

    /// Sets the field delimiter. Default: a comma, or a tab or `|` if that reveals the expected column names.
    ///
    /// A semicolon must be set explicitly, because such files often need [`decimal_comma`](Self::decimal_comma) too.
    #[must_use]
    pub fn delimiter(mut self, delimiter: u8) -> Self {
        self.settings.delimiter = Some(delimiter);
        self
    }

    /// For maps of strings, whose column names are not known in advance: infers the delimiter (`,`, tab, `;` or `|`)
    /// and title rows from the first 20 rows. Unnamed and repeated columns get their number, as in `column_3` and
    /// `id_4`.
    ///
    /// If two delimiters give different headers, the source stops until [`delimiter`](Self::delimiter) is set. For
    /// example, `genres` above `Action|Crime|Drama` may be one column of lists, or a title above three columns. A job
    /// that has already read rows of such a file continues, with a warning.
    #[must_use]
    pub fn infer_header(mut self, infer: bool) -> Self {
        self.settings.infer_header = infer;
        self
    }

    /// Declares whether the first row has the column names. By default it must, and the source stops if that row is
    /// evidently data.
    ///
    /// Without a header, a struct's fields match the columns in order, and a map gets the keys `column_1`, `column_2`
    /// and so on. [`column_names`](Self::column_names) overrides both.
    ///
    /// A first row that has only words looks like a header, so always declare a file that has none.
    #[must_use]
    pub fn has_header(mut self, has_header: bool) -> Self {
        self.settings.has_header = Some(has_header);
        self
    }

    /// Names the columns of a file without a header, in order. To replace a header instead, add `skip_lines(1)`.
    #[must_use]
    pub fn column_names(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.settings.column_names = names.into_iter().map(Into::into).collect();
        self.has_header(false)
    }

    /// Reads `1,5` as 1.5 in numeric fields. A number with a point, which may group thousands, is then a bad row.
    #[must_use]
    pub fn decimal_comma(mut self, decimal_comma: bool) -> Self {
        self.settings.decimal_comma = decimal_comma;
        self
    }

    /// Sets the number of lines above the header. By default, title rows are skipped if a wider row among the first 20
    /// has the expected column names.
    ///
    /// If the title rows could be a table of their own, as in a bank statement, the job stops until this is set.
    #[must_use]
    pub fn skip_lines(mut self, lines: u64) -> Self {
        self.settings.skip_lines = Some(lines);
        self
    }

    /// Removes spaces around fields, outside quotes. By default this happens only if the header pads the expected
    /// column names, as in `id, name`. Numbers and booleans may always be padded.
    #[must_use]
    pub fn trim(mut self, trim: bool) -> Self {
        self.settings.trim = Some(trim);
        self
    }

    /// With `false`, a quote is an ordinary character, as in most tab-separated files. Default: `true`.
    #[must_use]
    pub fn quoting(mut self, quoting: bool) -> Self {
        self.settings.limits.quoting = quoting;
        self
    }

    /// Sets the character that escapes a quote or itself inside a quoted field. Spark writes `b'\\'`. Before anything
    /// else, and outside quotes, it is an ordinary character. A doubled quote is still a quote.
    #[must_use]
    pub fn escape(mut self, escape: u8) -> Self {
        self.settings.limits.escape = Some(escape).filter(|escape| *escape != b'"');
        self
    }

    /// Adds each folder of a file's path that is named like `day=2026-03-01` as a last column, unless the file has that
    /// column. The value is percent-decoded, and `__HIVE_DEFAULT_PARTITION__` is an empty cell.
    #[must_use]
    pub fn partition_columns(mut self, adds: bool) -> Self {
        self.settings.path_columns.has_partitions = adds;
        self
    }

    /// Adds the file's path or URL as the last column. A file that has this column stops the source.
    #[must_use]
    pub fn filename_column(mut self, name: impl Into<String>) -> Self {
        self.settings.path_columns.filename = Some(name.into());
        self
    }

    /// Reads a tab-separated file without quoting if it has fields such as `"Go" and more`, and its lines are whole
    /// rows. A file whose header is quoted keeps its quoting. This takes one more pass over each such file.
    #[must_use]
    pub fn infer_quoting(mut self, infer: bool) -> Self {
        self.settings.infer_quoting = infer;
        self
    }

    /// Skips rows of empty fields, such as `,,`, even if they are a valid `T`. Otherwise only invalid ones are skipped.
    #[must_use]
    pub fn skip_blank_rows(mut self, skip: bool) -> Self {
        self.settings.skip_blank_rows = skip;
        self
    }

    /// Requires these columns in the header. Use it for optional fields, and for maps and `#[serde(flatten)]`, whose
    /// field names serde does not expose.
    #[must_use]
    pub fn require_columns(mut self, columns: &[&str]) -> Self {
        self.settings.required = columns.iter().map(|&column| column.to_owned()).collect();
        self
    }

    /// Reads the file's `column` as if it were named `field`.
    #[must_use]
    pub fn rename_column(mut self, column: &str, field: &str) -> Self {
        self.settings.renamed.push((column.to_owned(), field.to_owned()));
        self
    }

    /// Hides a column from structs and maps, for example one that resembles an optional field but is unrelated.
    #[must_use]
    pub fn ignore_column(mut self, column: &str) -> Self {
        self.settings.ignored.push(column.to_owned());
        self
    }

    /// Names the columns in which a `serde_json::Value` keeps a cell such as `1.10` or `12E3` as text, because its
    /// number would be printed differently. In all other columns, such a cell is a number.
    ///
    /// By default, these are the text columns of a `PostgresSink`. If the job has a transform, which may expect a
    /// number, it stops at such a cell until you call this.
    ///
    /// An enum or a flattened struct gets every cell of these columns as text.
    #[must_use]
    pub fn text_columns(mut self, columns: &[&str]) -> Self {
        self.settings.text_columns = TextColumns::declared(columns.iter().map(|name| (*name).to_owned()).collect());
        self
    }

    /// Sets the record size limit, excluding the final line end; at least 1. Default:
    /// [`DEFAULT_MAX_RECORD_BYTES`](crate::DEFAULT_MAX_RECORD_BYTES).
    ///
    /// A longer line without quotes is a bad row. Any other oversize record stops the source.
    #[must_use]
    pub fn max_record_bytes(mut self, bytes: usize) -> Self {
        self.settings.limits.bytes = bytes.max(1);
        self
    }

    /// Sets how many lines a record may span before the source stops. Default:
    /// [`DEFAULT_MAX_RECORD_LINES`](crate::DEFAULT_MAX_RECORD_LINES).
    ///
    /// The minimum, 1, declares that no field contains a line break. An unmatched quote is then only a bad row.
    #[must_use]
    pub fn max_record_lines(mut self, lines: u64) -> Self {
        self.settings.limits.lines = lines.max(1);
        self
    }

    /// Sets the file's encoding. A byte order mark overrides it. Default: UTF-8, and a malformed row stops a job.
    #[must_use]
    pub fn encoding(mut self, encoding: TextEncoding) -> Self {
        self.cursor.options.encoding = Some(encoding);
        self
    }

    /// Waits for more rows at the end of the file, like `tail -f`. A row is read once its line end is written.
    #[must_use]
    pub fn follow(mut self, follow: bool) -> Self {
        self.cursor.options.follow = follow;
        self
    }

    /// Leaves a last row without a line end for the next run. Use it for scheduled runs over a growing file.
    #[must_use]
    pub fn require_line_end(mut self, require: bool) -> Self {
        self.cursor.options.require_line_end = require;
        self
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.cursor.path
    }
}

#[async_trait]
impl<T: DeserializeOwned + Send + 'static> Source for CsvSource<T> {
    type Record = Result<Row<T>, BadRow>;
    type Position = FilePosition;

    async fn seek(&mut self, position: Option<&FilePosition>) -> Result<(), Cause> {
        let settings = self.settings.clone();
        self.cursor.seek(position.copied(), move |input| RowReader::open(input, settings, Shape::of::<T>())).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause> {
        self.cursor.read(max_records, RowReader::rows).await
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.cursor.capabilities()
    }

    cursor_methods!();

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<T: DeserializeOwned + Send + 'static> SourceHooks<FilePosition> for CsvSource<T> {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<FilePosition>>> {
        Some(self.cursor.lag_probe())
    }

    fn polling(&mut self, _: &Wakeup) -> Polling {
        Polling::Local
    }

    fn clear_cache(&mut self) {
        self.cursor.close();
    }
}

impl<T: DeserializeOwned + 'static> From<CsvSource<T>> for FileSource<T> {
    fn from(CsvSource { cursor, settings, .. }: CsvSource<T>) -> Self {
        let text_columns = matches!(Shape::of::<T>(), Shape::Map).then(|| settings.text_columns.for_any_sink());
        let open = move |input| RowReader::open(input, settings.clone(), Shape::of::<T>());
        let mut source = Self::new(cursor.path, cursor.options, Arc::new(move |input| Ok(Box::new(open(input)?))));
        source.text_columns = text_columns.unwrap_or_default();
        source
    }
}

impl<T: DeserializeOwned + Send + 'static> JobSource for CsvSource<T> {
    type Source = FileSource<T>;
    type Value = T;

    file_record_methods!();

    fn into_input(self) -> JobInput<Self::Source> {
        FileSource::from(self).hooked()
    }
}
