//! The input's options and format.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, anyhow, bail, ensure};
use ratified::{
    job::{BatchFormat, FileSource, FileSourceError, JobError, OnRewrite, Read, Source, TextEncoding},
    prelude::*,
};

const MAX_RECORD_BYTES: usize = 8 * 1024 * 1024;

#[derive(clap::Args)]
pub(crate) struct Input {
    /// A file, a directory or a quoted glob. Files may be compressed with gzip
    #[arg(value_name = "INPUT")]
    pub(crate) path: PathBuf,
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
    /// Read quotes in CSV as ordinary characters
    #[arg(long)]
    no_quoting: bool,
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
    /// In a directory: wait until a file has been unchanged for this long, and then take a last line without a line end as
    /// complete [default: leave it for a run at least 60 seconds later]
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

fn delimiter(text: &str) -> Result<u8> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => bail!("use `tab`, or one ASCII character other than a quote or a line end"),
    }
}

fn renaming(text: &str) -> Result<(String, String)> {
    let (old, new) = text.rsplit_once('=').ok_or_else(|| anyhow!("use OLD=NEW"))?;
    Ok((old.to_owned(), new.to_owned()))
}

impl Input {
    pub(crate) fn files<F: BatchFormat>(&self, is_json: bool, format: F) -> FileSource<F::Batch> {
        if is_json { self.json().batches_of(format) } else { self.csv().batches_of(format) }
    }

    fn csv<T>(&self) -> CsvSource<T> {
        let mut csv = CsvSource::new(&self.path).infer_header(true).skip_blank_rows(true).quoting(!self.no_quoting);
        csv = self.delimiter.into_iter().fold(csv, CsvSource::delimiter);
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
        csv.max_record_bytes(MAX_RECORD_BYTES).require_line_end(self.require_line_end)
    }

    fn json<T>(&self) -> JsonLinesSource<T> {
        let json = self.encoding.into_iter().fold(JsonLinesSource::new(&self.path), JsonLinesSource::encoding);
        json.max_line_bytes(MAX_RECORD_BYTES).require_line_end(self.require_line_end)
    }

    pub(crate) fn directory<T>(&self, files: FileSource<T>) -> DirectorySource<T> {
        let source = DirectorySource::new(files).set_aside_bad_files(self.set_aside_bad_files).on_rewrite(
            match self.on_rewrite {
                Rewrite::Detect => OnRewrite::Detect,
                Rewrite::ReadAgain => OnRewrite::ReadAgain,
                Rewrite::Resume => OnRewrite::Resume,
            },
        );
        self.settle_time
            .into_iter()
            .fold(source, |source, seconds| source.settle_time(Duration::from_secs(seconds.into())))
    }

    /// Decides by the first line, and then by the extension. `None` if the input has no content.
    pub(crate) async fn is_json(&self) -> Result<Option<bool>> {
        let (path, is_plain) = (self.path.display(), self.path.is_file() || self.path.is_dir());
        ensure!(
            is_plain || !self.path.exists(),
            "{path} cannot be read again after a restart; save it to a file first"
        );
        // The job reports a bad file or a wrong encoding when it gets there.
        let lines =
            LineSource::new(&self.path).skip_blank_lines(true).encoding(self.encoding.unwrap_or(TextEncoding::UTF_8));
        let mut lines = DirectorySource::new(lines).settle_time(Duration::ZERO).set_aside_bad_files(true);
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
        let name = first.path().to_string_lossy().to_lowercase();
        let extension = name.trim_end_matches(".gz").trim_end_matches(".zst").rsplit('.').next().unwrap_or_default();
        match (first.content().trim_ascii(), extension) {
            (b"{" | b"[" | [b'[', b'{', ..], _) | ([b'[', ..], "json") => {
                bail!(
                    "{path} is a JSON document, not JSON Lines; convert it with `jq -c .`, or `jq -c '.[]'` for an array"
                )
            }
            ([b'{', ..], _) | (_, "jsonl" | "ndjson" | "json") => Ok(Some(true)),
            _ => Ok(Some(false)),
        }
    }

    /// Whether files in this directory could match the input.
    pub(crate) fn contains(&self, dir: &Path) -> bool {
        let (Ok(path), Ok(dir)) = (std::path::absolute(&self.path), dir.canonicalize()) else { return false };
        let Some(root) = path.ancestors().find(|root| root.exists()) else { return false };
        let (Ok(glob), Ok(root)) = (path.strip_prefix(root), root.canonicalize()) else { return false };
        let is_recursive = glob.as_os_str().is_empty() || glob.iter().any(|level| level == "**");
        let is_reached = |below: &Path| is_recursive || below.iter().count() < glob.iter().count();
        let is_other_type =
            glob.extension().is_some_and(|found| ["csv", "tsv", "gz", "zst"].iter().any(|known| found == *known));
        !is_other_type && dir.strip_prefix(root).is_ok_and(is_reached)
    }
}

/// Restates the library's remedies in terms of the command line.
pub(crate) fn explain(error: &anyhow::Error) -> String {
    const NEW_OUTPUT: &str = "use a new OUTPUT_DIR. To load several files into one, pass their directory as INPUT";
    let cause = match error.downcast_ref().and_then(RunError::job_error) {
        Some(JobError::Position(_)) => {
            return format!(
                "OUTPUT_DIR holds another input; {NEW_OUTPUT}. If it has none of this input, append `seek --to start`"
            );
        }
        Some(JobError::TooManyRejected { rejected, records, cause, .. }) => {
            let problem = if rejected == records { "no record was readable" } else { "too few records were readable" };
            return format!(
                "{problem}: {rejected} of {records} were rejected, most often with: {cause}\nFix the input and run the same \
                 command again, or set them aside with --no-reject-limit"
            );
        }
        Some(JobError::Source(cause)) => cause.as_error().downcast_ref(),
        _ => None,
    };
    let message = match cause {
        Some(FileSourceError::Changed { .. }) => format!("{error:#}\nTo keep this input apart instead, {NEW_OUTPUT}"),
        Some(FileSourceError::Grown { .. } | FileSourceError::StillWritten { .. }) => {
            format!("{error:#}\nflag: --require-line-end")
        }
        Some(FileSourceError::StrayQuote { .. }) => {
            format!("{error:#}\nflags: --max-record-lines 1, --no-quoting")
        }
        Some(FileSourceError::Header { .. }) => {
            format!(
                "{error:#}\nflags: --skip-lines N, --delimiter CHAR, --no-header, --columns NAMES. With --skip-lines 0, line 1 is the header"
            )
        }
        Some(FileSourceError::Encoding { .. } | FileSourceError::NotText { .. }) => {
            format!("{error:#}\nflag: --encoding NAME")
        }
        Some(FileSourceError::Replaced { .. } | FileSourceError::Redelivered { .. }) => {
            format!("{error:#}\nflags: --on-rewrite read-again, --on-rewrite resume")
        }
        _ => format!("{error:#}"),
    };
    message.replace("set set_aside_bad_files(true)", "pass --set-aside-bad-files")
}
