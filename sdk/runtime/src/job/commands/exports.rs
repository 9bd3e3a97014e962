//! Reads exported dead letters.

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    path::Path,
};

use ratified_protocol::TxnId;
use serde::Deserialize;
use serde_json::Value;

use crate::job::DeadLetter;

const MAX_INPUT_BYTES: u64 = 512 << 20;

#[derive(Clone)]
pub(super) struct Exported {
    pub(super) letter: DeadLetter,
    /// The column `job`. If that is missing, empty or not text, the job that the letter's reason names.
    pub(super) job: Option<String>,
}

impl Exported {
    pub(super) fn parse(line: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Column {
            job: Value,
        }
        let job = match serde_json::from_slice(line) {
            // A column of a fixed width is padded.
            Ok(Column { job: Value::String(name) }) if !name.trim().is_empty() => Some(name.trim().to_owned()),
            _ => None,
        };
        let letter: DeadLetter = serde_json::from_slice(line)?;
        let job = job.or_else(|| Some(letter.stored_details()?.stored_job?.to_string()));
        Ok(Self { letter, job })
    }

    pub(super) fn commit(&self) -> Option<TxnId> {
        self.letter.stored_details()?.commit
    }
}

/// Reads a file, or the files of a directory in the order of their names. Hidden files belong to the sink.
pub(super) fn read_letters(path: &Path) -> io::Result<Vec<Exported>> {
    let mut files = vec![path.to_owned()];
    if path.is_dir() {
        files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        files.retain(|file| {
            file.is_file() && file.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b"."))
        });
        files.sort();
    }
    let mut letters = Vec::new();
    let mut bytes = 0;
    for file in files {
        let metadata = fs::metadata(&file)?;
        bytes += metadata.len();
        if bytes > MAX_INPUT_BYTES || !metadata.is_file() {
            return Err(io::Error::other(
                "redrive reads regular files of up to 512 MiB in all; save or split the letters",
            ));
        }
        for (number, line) in (1..).zip(BufReader::new(fs::File::open(&file)?).split(b'\n')) {
            let line = line?;
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
            if text.is_empty() {
                continue;
            }
            letters.push(Exported::parse(text).map_err(|error| {
                let error = error.to_string().replace(" at line 1 column ", " at column ");
                io::Error::other(format!(
                    "{} line {number} is not a dead letter: {error}; each line must be a UTF-8 JSON object with the \
                     text fields position, content and reason",
                    file.display()
                ))
            })?);
        }
    }
    Ok(letters)
}
