//! The command-line options for the input, and the sources that they configure. It also detects whether text is JSON.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, anyhow, bail};
use ratified::{
    author::escaped,
    job::{BatchFormat, FilePosition, FileSource, FileSourceError, JobError, OnRewrite, Read, Source, TextEncoding},
    prelude::*,
};

use crate::{
    kinds::{Kind, is_stray},
    plan::is_url,
};

/// How long an explicitly named file must be unchanged before an unterminated last line counts as a record.
const NAMED_SETTLE_TIME: Duration = Duration::from_secs(1);

/// One job's share of a run: the job's name, and the input that it reads.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) job: String,
    pub(crate) path: PathBuf,
    pub(crate) scope: Scope,
    pub(crate) kind: Option<Kind>,
    /// Whether the input may have both CSV and JSON files.
    pub(crate) is_mixed: bool,
    pub(crate) infers_quoting: bool,
}

/// Which files under a [`Load`]'s path the job reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Scope {
    File,
    /// A directory or a glob, without the `excluded` names. Unless `is_exact` is set, files that arrive during the run
    /// are also skipped if their names show that they are not data.
    Directory {
        excluded: BTreeSet<String>,
        is_exact: bool,
    },
    /// Only these files of a directory.
    Named(BTreeSet<String>),
}

/// Applies the directory options to a `DirectorySource` or a `ParquetSource`.
macro_rules! select {
    ($source:expr, $input:expr, $load:expr) => {{
        let source = $source.set_aside_bad_files($input.set_aside_bad_files).on_rewrite($input.on_rewrite.into());
        let source = match $load.scope.clone() {
            Scope::File => source,
            Scope::Directory { excluded, is_exact } => {
                let is_parquet = $load.kind == Some(Kind::Parquet);
                let fits = move |kind: Kind| (kind == Kind::Parquet) == is_parquet;
                let is_data = move |name: &str| !is_stray(name) && Kind::declared_by(name).is_none_or(fits);
                source.filter(move |name| !excluded.contains(name) && (is_exact || is_data(name)))
            }
            Scope::Named(names) => source.only(names).settle_time(NAMED_SETTLE_TIME),
        };
        match $input.settle_time {
            Some(seconds) => source.settle_time(Duration::from_secs(seconds.into())),
            None => source,
        }
    }};
}

#[derive(clap::Args)]
pub(crate) struct Input {
    /// The CSV delimiter, or `tab` [default: detected]
    #[arg(long, value_parser = delimiter)]
    delimiter: Option<u8>,
    /// With typed columns: read 3,50 as 3.50. A number with a point is then text, or unreadable in a numeric column
    #[arg(long)]
    decimal_comma: bool,
    /// Remove the spaces around CSV fields [default: if the header has them]
    #[arg(long)]
    trim: bool,
    /// Read a CSV column under another name. May be repeated
    #[arg(long, value_parser = renaming, value_name = "OLD=NEW")]
    rename_column: Vec<(String, String)>,
    /// Leave a CSV column out. May be repeated
    #[arg(long, value_name = "NAME")]
    ignore_column: Vec<String>,
    /// Read quotes in CSV as ordinary characters [default: in a TSV file that is valid only that way]
    #[arg(long)]
    no_quoting: bool,
    /// The character that escapes a quote inside a quoted CSV field. Spark writes '\'
    #[arg(long, value_parser = escape, value_name = "CHAR")]
    escape: Option<u8>,
    /// Add folders such as day=2026-03-01 as columns. Parquet input always has them
    #[arg(long)]
    partition_columns: bool,
    /// Add the path of each record's CSV or JSON file as this column
    #[arg(long, value_name = "NAME")]
    pub(crate) filename_column: Option<String>,
    /// The size limit of a CSV row or a JSON document
    #[arg(long, visible_alias = "max-line-bytes", default_value_t = 8 << 20, value_name = "BYTES")]
    pub(crate) max_record_bytes: usize,
    /// The number of lines above the CSV header [default: detected]
    #[arg(long)]
    skip_lines: Option<u64>,
    /// The CSV has no header. Its columns are named column_1, column_2 and so on
    #[arg(long)]
    no_header: bool,
    /// The names of the columns of a CSV without a header, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    columns: Vec<String>,
    /// The encoding, such as windows-1252 or shift_jis [default: UTF-8, or UTF-16 with a byte order mark]
    #[arg(long)]
    encoding: Option<TextEncoding>,
    /// The most lines in a CSV record. With 1, an unmatched quote rejects only its own line
    #[arg(long)]
    max_record_lines: Option<u64>,
    /// Leave a last line without a line end for the next run, because the file is still being written
    #[arg(long)]
    require_line_end: bool,
    /// In a directory: wait until a file has been unchanged for this long, and then take a last line without a line end
    /// as complete [default: leave it for a run at least 60 seconds later]
    #[arg(long, value_name = "SECONDS")]
    settle_time: Option<u32>,
    /// In a directory: what it means when a loaded file is replaced or overwritten
    #[arg(long, default_value = "detect")]
    on_rewrite: Rewrite,
    /// In a directory: record an unreadable file in _rejected, and continue with the others
    #[arg(long)]
    set_aside_bad_files: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Rewrite {
    /// Load a different file in full, continue a longer copy, and stop if it is unclear
    Detect,
    /// Each version is a new delivery, and is loaded in full once it has settled
    ReadAgain,
    /// Each version must start with the previous one
    Resume,
}

impl From<Rewrite> for OnRewrite {
    fn from(rule: Rewrite) -> Self {
        match rule {
            Rewrite::Detect => Self::Detect,
            Rewrite::ReadAgain => Self::ReadAgain,
            Rewrite::Resume => Self::Resume,
        }
    }
}

fn directory<T: Send + 'static>(files: impl Into<FileSource<T>>) -> DirectorySource<T> {
    let files = files.into();
    #[cfg(feature = "s3")]
    if is_url(files.path()) {
        return DirectorySource::new(files).s3();
    }
    DirectorySource::new(files)
}

fn delimiter(text: &str) -> Result<u8> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => bail!("use `tab`, or one ASCII character other than a quote or a line end"),
    }
}

fn escape(text: &str) -> Result<u8> {
    match text.as_bytes() {
        [byte] if !b"\r\n".contains(byte) => Ok(*byte),
        _ => bail!("use one ASCII character, as in --escape '\\'"),
    }
}

fn renaming(text: &str) -> Result<(String, String)> {
    let (old, new) = text.rsplit_once('=').ok_or_else(|| anyhow!("use OLD=NEW"))?;
    Ok((old.to_owned(), new.to_owned()))
}

impl Input {
    pub(crate) fn files<F: BatchFormat>(
        &self,
        load: &Load,
        is_json: bool,
        format: impl Fn() -> F,
    ) -> FileSource<F::Batch> {
        let json = || self.json(&load.path).batches_of(format());
        let csv = || self.csv(load).batches_of(format());
        if load.is_mixed {
            csv().or_json(json())
        } else if is_json {
            json()
        } else {
            csv()
        }
    }

    fn csv<T>(&self, load: &Load) -> CsvSource<T> {
        let mut csv = CsvSource::new(&load.path).infer_header(true).skip_blank_rows(true).quoting(!self.no_quoting);
        csv = csv.infer_quoting(load.infers_quoting);
        csv = self.delimiter.into_iter().fold(csv, CsvSource::delimiter);
        csv = self.escape.into_iter().fold(csv, CsvSource::escape);
        csv =
            self.filename_column.iter().fold(csv.partition_columns(self.partition_columns), CsvSource::filename_column);
        csv = self.skip_lines.into_iter().fold(csv, CsvSource::skip_lines);
        csv = self.max_record_lines.into_iter().fold(csv, CsvSource::max_record_lines);
        csv = self.encoding.into_iter().fold(csv, CsvSource::encoding);
        csv = self.rename_column.iter().fold(csv, |csv, (old, new)| csv.rename_column(old, new));
        csv = self.ignore_column.iter().fold(csv, |csv, name| csv.ignore_column(name));
        csv = csv.decimal_comma(self.decimal_comma);
        if self.trim {
            csv = csv.trim(true);
        }
        if self.no_header || !self.columns.is_empty() {
            csv = csv.column_names(&self.columns);
        }
        csv.max_record_bytes(self.max_record_bytes).require_line_end(self.require_line_end)
    }

    fn json<T>(&self, path: &Path) -> JsonLinesSource<T> {
        let json = self.encoding.into_iter().fold(JsonLinesSource::new(path), JsonLinesSource::encoding);
        let json = self.filename_column.iter().fold(json, JsonLinesSource::filename_column);
        let json = json.partition_columns(self.partition_columns);
        json.max_line_bytes(self.max_record_bytes).require_line_end(self.require_line_end)
    }

    pub(crate) fn directory<T: Send + 'static>(&self, load: &Load, files: FileSource<T>) -> DirectorySource<T> {
        select!(directory(files), self, load)
    }

    #[cfg(feature = "parquet")]
    pub(crate) fn parquet(&self, load: &Load) -> ParquetSource {
        select!(ParquetSource::new(&load.path), self, load)
    }

    fn lines(&self, path: &Path) -> LineSource {
        LineSource::new(path).skip_blank_lines(true).encoding(self.encoding.unwrap_or(TextEncoding::UTF_8))
    }

    /// Lists the files of a directory or a glob, as pairs of relative name and path.
    pub(crate) fn list(&self, path: &Path) -> Result<Vec<(String, PathBuf)>> {
        directory(self.lines(path)).lister()().map_err(|cause| anyhow!("{}", cause.as_error()))
    }

    /// Returns whether a file starts with the same content that a job had read up to `position`.
    pub(crate) async fn holds(&self, file: &Path, position: &FilePosition) -> bool {
        FileSource::from(self.json::<serde_json::Map<_, _>>(file)).seek(Some(position)).await.is_ok()
    }

    /// Returns whether the input is JSON, from its first line or its extension. Returns `None` if the input is empty.
    pub(crate) async fn is_json(&self, load: &Load) -> Result<Option<bool>> {
        if load.is_mixed || (is_url(&load.path) && load.kind.is_some()) {
            return Ok(Some(load.kind == Some(Kind::Json)));
        }
        // Skip bad files and wrong encodings here. The job reports them when it reaches them.
        let lines = self.directory(load, self.lines(&load.path).into());
        let mut lines = lines.settle_time(Duration::ZERO).set_aside_bad_files(true).on_rewrite(OnRewrite::Detect);
        let mut has_bad_file = false;
        lines.seek(None).await.map_err(|cause| anyhow!("{}", cause.as_error()))?;
        let first = loop {
            match lines.read(1).await.map_err(|cause| anyhow!("{}", cause.as_error()))? {
                Read::Records(records) if records.iter().all(|record| record.content().is_empty()) => {
                    has_bad_file = true
                }
                Read::Records(mut records) => break records.remove(0),
                Read::Idle => {}
                Read::End => return Ok(has_bad_file.then_some(false)),
            }
        };
        let is_named = Kind::of(&first.path().to_string_lossy()) == Some(Kind::Json);
        match first.content().trim_ascii() {
            [b'[', rest @ ..] => Ok(Some(is_named || matches!(rest.trim_ascii_start(), [] | [b'{' | b']', ..]))),
            start => Ok(Some(is_named || start.starts_with(b"{"))),
        }
    }
}

/// Returns whether `input` could match files in `dir`.
pub(crate) fn contains(input: &Path, dir: &Path) -> bool {
    let is_other_type = |glob: &Path| {
        glob.extension().is_some_and(|found| ["csv", "tsv", "gz", "zst"].iter().any(|known| found == *known))
    };
    if is_url(input) {
        return !is_other_type(input) && dir.starts_with(crate::plan::key_of_root(input));
    }
    let (Ok(path), Ok(dir)) = (std::path::absolute(input), dir.canonicalize()) else { return false };
    let Some(root) = path.ancestors().find(|root| root.exists()) else { return false };
    let (Ok(glob), Ok(root)) = (path.strip_prefix(root), root.canonicalize()) else { return false };
    let is_recursive = glob.as_os_str().is_empty() || glob.iter().any(|level| level == "**");
    let is_reached = |below: &Path| is_recursive || below.iter().count() < glob.iter().count();
    !is_other_type(glob) && dir.strip_prefix(root).is_ok_and(is_reached)
}

/// Formats an error, and replaces the library's suggested settings with this program's flags.
pub(crate) fn explain(error: &anyhow::Error) -> String {
    const NEW_OUTPUT: &str = "use a new OUTPUT_DIR";
    let cause = match error.downcast_ref().and_then(RunError::job_error) {
        Some(JobError::Position(_)) => {
            return format!(
                "OUTPUT_DIR holds another input; {NEW_OUTPUT}. If it has none of this input, append `seek --to start`"
            );
        }
        Some(JobError::TooManyRejected { rejected, records, cause, .. }) => {
            let problem = if rejected == records { "no record was readable" } else { "too few records were readable" };
            return with_flags(&format!(
                "{problem}: {rejected} of {records} were rejected, most often with: {}\nFix the input and run the same \
                 command again, or set them aside with --no-reject-limit",
                escaped(cause)
            ));
        }
        Some(JobError::Source(cause)) => cause.as_error().downcast_ref(),
        _ => None,
    };
    // A job's error has several lines, which are escaped already. Any other may have a raw file name.
    let texts = error.chain().map(|error| if error.is::<RunError>() { error.to_string() } else { escaped(error) });
    let error = Vec::from_iter(texts).join(": ");
    let message = match cause {
        Some(FileSourceError::Changed { .. }) => format!("{error}\nTo load it as another file, give it a new name"),
        Some(FileSourceError::Grown { .. } | FileSourceError::StillWritten { .. }) => {
            format!("{error}\nflag: --require-line-end")
        }
        Some(FileSourceError::StrayQuote { .. }) => {
            format!("{error}\nflags: --escape '\\', --max-record-lines 1, --no-quoting")
        }
        Some(FileSourceError::Header { .. }) => {
            format!(
                "{error}\nflags: --skip-lines N, --delimiter CHAR, --no-header, --columns NAMES. With --skip-lines 0, \
                 line 1 is the header"
            )
        }
        Some(FileSourceError::Encoding { .. } | FileSourceError::NotText { .. }) => {
            format!("{error}\nflag: --encoding NAME")
        }
        Some(FileSourceError::Replaced { .. } | FileSourceError::Redelivered { .. }) => {
            format!("{error}\nflags: --on-rewrite read-again, --on-rewrite resume")
        }
        Some(FileSourceError::Copied { .. }) => format!("{error}\nflag: --on-rewrite read-again"),
        _ => error,
    };
    with_flags(&message)
}

pub(crate) fn with_flags(message: &str) -> String {
    const FLAGS: [(&str, &str); 6] = [
        ("set set_aside_bad_files(true)", "pass --set-aside-bad-files"),
        ("set OnRewrite::Resume", "pass --on-rewrite resume"),
        (r"set escape(b'\\')", r"pass --escape '\'"),
        ("raise max_line_bytes", "raise --max-record-bytes"),
        ("raise max_record_bytes", "raise --max-record-bytes"),
        ("filename_column", "--filename-column"),
    ];
    FLAGS.iter().fold(message.to_owned(), |message, (call, flag)| message.replace(call, flag))
}
