//! A record of a file, with its original content.

use std::{fmt, ops::Range, path::Path, sync::Arc};

use ratified_runtime::{
    RecordSize,
    job::{DeadLetter, Read},
    spi::{BlockRead, DeadLetterExt as _, EncodedBlock, LetterMaker},
};

use crate::{
    MAX_BAD_BYTES,
    bytes::{input::Input, letter_context::FileFacts},
    error::FileSourceError,
};

/// A record of a [`FileSource`](crate::FileSource) or [`DirectorySource`](crate::DirectorySource).
#[derive(Clone)]
pub struct FileRecord<T> {
    value: Result<T, Box<str>>,
    line: u64,
    origin: Origin,
    span: Range<usize>,
}

/// What the records of one block share.
#[derive(Clone)]
pub(crate) struct Origin(Arc<Shared>);

#[derive(Clone)]
struct Shared {
    file: Arc<FileFacts>,
    content: Arc<[u8]>,
    /// Set for a batch, which has an origin of its own.
    size: Option<RecordSize>,
    /// Set for lines that are already in the sink's format. Their record has no value, and `into_read` unwraps it.
    encoded: Option<EncodedBlock>,
    /// Set for an unreadable record that is not UTF-8, if the source declares no encoding. It stops the job.
    needs_encoding: bool,
}

/// What a record's dead letter needs besides its origin.
struct Place {
    line: u64,
    span: Range<usize>,
    is_unreadable: bool,
}

impl Origin {
    fn dead_letter(&self, place: &Place, reason: String) -> DeadLetter {
        let file = &self.0.file;
        let content = self.0.content.get(place.span.clone()).unwrap_or_default();
        DeadLetter::new(describe(&file.path, place.line), content, reason)
            .with_line(place.line)
            .with_format(file.format())
            .with_origin(file.origin(place.line))
            .with_shortened(place.is_unreadable && content.len() == MAX_BAD_BYTES)
    }

    pub(crate) fn of_text(file: Arc<FileFacts>, text: Arc<str>, size: Option<RecordSize>) -> Self {
        Self(Arc::new(Shared { file, content: text.into(), size, encoded: None, needs_encoding: false }))
    }

    pub(crate) fn encoded<T>(mut self, block: EncodedBlock, line: u64, span: Range<usize>) -> FileRecord<T> {
        Arc::make_mut(&mut self.0).encoded = Some(block);
        FileRecord { value: Err(Box::default()), line, origin: self, span }
    }

    #[inline]
    pub(crate) fn record<T>(self, value: T, line: u64, span: Range<usize>) -> FileRecord<T> {
        FileRecord { value: Ok(value), line, origin: self, span }
    }
}

impl<T> FileRecord<T> {
    pub(crate) fn single(value: Result<T, String>, input: &Input, line: u64, content: &[u8]) -> Self {
        let file = input.facts().clone();
        let needs_encoding = value.is_err() && input.needs_encoding(content);
        let shared = Shared { file, content: content.into(), size: None, encoded: None, needs_encoding };
        Self { value: value.map_err(Into::into), line, origin: Origin(Arc::new(shared)), span: 0..content.len() }
    }

    /// A batch of a binary file, which has no text.
    pub(crate) fn of_rows(batch: T, input: &Input, first_row: u64, size: RecordSize) -> Self {
        Origin::of_text(input.facts().clone(), Arc::default(), Some(size)).record(batch, first_row, 0..0)
    }

    /// Stands for a part of a file that cannot be read.
    pub(crate) fn set_aside(path: &Path, line: u64, reason: &str) -> Self {
        let origin = Origin::of_text(Arc::new(FileFacts::new(path)), Arc::default(), None);
        Self { value: Err(reason.into()), line, origin, span: 0..0 }
    }

    /// Marks a single record as a batch of one row.
    pub(crate) fn sized(mut self, memory: impl FnOnce(&T) -> usize) -> Self {
        Arc::make_mut(&mut self.origin.0).size =
            self.value.as_ref().ok().map(|value| RecordSize::new(1, memory(value)));
        self
    }

    /// Takes the result of a read in which all records are encoded, or none is.
    pub(crate) fn into_read(read: Read<Self>) -> BlockRead<Self> {
        match read {
            Read::Records(records) if records.first().is_some_and(|first| first.origin.0.encoded.is_some()) => {
                BlockRead::Encoded {
                    inputs: records.iter().map(|record| record.rows() as usize).sum(),
                    blocks: records.iter().filter_map(|record| record.origin.0.encoded.clone()).collect(),
                }
            }
            plain => BlockRead::Plain(plain),
        }
    }

    pub(crate) fn check_encoding(&self) -> Result<(), FileSourceError> {
        if self.value.is_err() && self.origin.0.needs_encoding {
            return Err(FileSourceError::Encoding { path: self.path().to_owned(), line: self.line });
        }
        Ok(())
    }

    pub(crate) fn size(&self) -> Option<RecordSize> {
        self.origin.0.size
    }

    pub(crate) fn rows(&self) -> u64 {
        self.size().map_or(1, |size| size.rows.max(1))
    }

    pub(crate) fn header_checksum(&self) -> Option<u32> {
        self.origin.0.file.header_checksum()
    }

    pub(crate) fn copy(&self, clone: fn(&T) -> T) -> Self {
        let value = self.value.as_ref().map(clone).map_err(Clone::clone);
        Self { value, line: self.line, origin: self.origin.clone(), span: self.span.clone() }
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
        &self.origin.0.file.path
    }

    /// The number of the record's first line, starting at 1.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The record as it is in the file, without its line end. A line that is too long or not UTF-8 may be cut to
    /// [`MAX_BAD_BYTES`].
    pub fn content(&self) -> &[u8] {
        self.origin.0.content.get(self.span.clone()).unwrap_or_default()
    }

    pub(crate) fn dead_letter(&self, reason: String) -> DeadLetter {
        self.origin.dead_letter(&self.place(), reason)
    }

    fn place(&self) -> Place {
        Place { line: self.line, span: self.span.clone(), is_unreadable: self.value.is_err() }
    }

    /// Keeps the blocks of these records, and their places in them.
    pub(crate) fn letter_maker(records: &[Self]) -> LetterMaker {
        let places = Vec::from_iter(records.iter().map(Self::place));
        // Each origin, with the end of its records.
        let mut origins = Vec::new();
        let mut end = 0;
        for run in records.chunk_by(|record, next| Arc::ptr_eq(&record.origin.0, &next.origin.0)) {
            end += run.len();
            origins.extend(run.first().map(|record| (record.origin.clone(), end)));
        }
        Box::new(move |index| {
            let (origin, _) = origins.get(origins.partition_point(|(_, end)| *end <= index))?;
            Some(origin.dead_letter(places.get(index)?, String::new()))
        })
    }
}

impl<T: fmt::Debug> fmt::Debug for FileRecord<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}", describe(self.path(), self.line), self.value)
    }
}

pub(crate) fn describe(path: &Path, line: u64) -> String {
    format!("{} line {line}", path.display())
}

macro_rules! file_record_methods {
    () => {
        #[inline]
        fn value(
            record: $crate::records::record::FileRecord<Self::Value>,
        ) -> Result<Self::Value, ratified_runtime::job::DeadLetter> {
            record.into_value()
        }

        fn value_ref(record: &$crate::records::record::FileRecord<Self::Value>) -> Option<&Self::Value> {
            record.value()
        }

        fn dead_letter(
            record: &$crate::records::record::FileRecord<Self::Value>,
            reason: String,
        ) -> ratified_runtime::job::DeadLetter {
            record.dead_letter(reason)
        }

        fn letter_maker(
            records: &[$crate::records::record::FileRecord<Self::Value>],
        ) -> Option<ratified_runtime::spi::LetterMaker> {
            Some($crate::records::record::FileRecord::letter_maker(records))
        }
    };
}
pub(crate) use file_record_methods;
