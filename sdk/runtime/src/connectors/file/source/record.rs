//! A record of a file, with its original content.

use std::{
    fmt,
    ops::Range,
    path::Path,
    sync::{Arc, OnceLock},
};

use super::{
    input::Input,
    run::{Accepted, RunLine},
};
use crate::job::DeadLetter;

/// A record of a [`FileSource`](super::FileSource) or [`DirectorySource`](super::DirectorySource).
#[derive(Clone)]
pub struct FileRecord<T> {
    value: Result<T, Box<str>>,
    line: u64,
    origin: Origin,
    span: Range<usize>,
}

/// The path and text that the records of one run share. The text is set once the run's end is known.
#[derive(Clone)]
pub(super) struct Origin(Arc<(Arc<Path>, OnceLock<Vec<u8>>)>);

impl Origin {
    pub(super) fn new(input: &Input) -> Self {
        Self(Arc::new((input.shared_path(), OnceLock::new())))
    }

    #[inline]
    pub(super) fn record<T>(&self, value: T, line: &RunLine<'_>) -> FileRecord<T> {
        let span = line.span.start..line.span.start + line.text.len();
        FileRecord { value: Ok(value), line: line.number, origin: self.clone(), span }
    }

    /// Consumes the accepted lines and keeps their text. Returns whether there are any.
    pub(super) fn take(self, input: &mut Input, accepted: Accepted) -> bool {
        self.0.1.get_or_init(|| input.take_run(accepted).to_vec());
        accepted.lines > 0
    }
}

impl<T> FileRecord<T> {
    pub(super) fn single(value: Result<T, String>, input: &Input, line: u64, content: Vec<u8>) -> Self {
        let (span, origin) = (0..content.len(), Origin(Arc::new((input.shared_path(), content.into()))));
        Self { value: value.map_err(Into::into), line, origin, span }
    }

    /// Stands for a part of a file that cannot be read.
    pub(super) fn set_aside(path: &Path, line: u64, reason: &str) -> Self {
        Self { value: Err(reason.into()), line, origin: Origin(Arc::new((path.into(), OnceLock::new()))), span: 0..0 }
    }

    /// The parsed value, unless the record is unreadable.
    pub fn value(&self) -> Option<&T> {
        self.value.as_ref().ok()
    }

    /// The parsed value.
    ///
    /// # Errors
    /// The record is unreadable.
    #[inline]
    pub fn into_value(self) -> Result<T, DeadLetter> {
        match self.value {
            Ok(value) => Ok(value),
            Err(ref reason) => Err(self.dead_letter(reason.to_string())),
        }
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.origin.0.0
    }

    /// The number of the record's first line, starting at 1.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The record as it is in the file, without its line end. A line that is too long or not UTF-8 may be cut to
    /// [`MAX_BAD_BYTES`](super::MAX_BAD_BYTES).
    pub fn content(&self) -> &[u8] {
        self.origin.0.1.get().and_then(|text| text.get(self.span.clone())).unwrap_or_default()
    }

    pub(super) fn dead_letter(&self, reason: String) -> DeadLetter {
        DeadLetter::new(describe(self.path(), self.line), self.content(), reason).with_line(self.line)
    }
}

impl<T: fmt::Debug> fmt::Debug for FileRecord<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}", describe(self.path(), self.line), self.value)
    }
}

pub(super) fn describe(path: &Path, line: u64) -> String {
    format!("{} line {line}", path.display())
}

/// The record methods of a `JobSource` whose source yields [`FileRecord`]s.
macro_rules! file_record_methods {
    () => {
        #[inline]
        fn value(record: $crate::job::FileRecord<Self::Value>) -> Result<Self::Value, $crate::job::DeadLetter> {
            record.into_value()
        }

        fn value_ref(record: &$crate::job::FileRecord<Self::Value>) -> Option<&Self::Value> {
            record.value()
        }

        fn dead_letter(record: &$crate::job::FileRecord<Self::Value>, reason: String) -> $crate::job::DeadLetter {
            record.dead_letter(reason)
        }
    };
}
pub(super) use file_record_methods;
