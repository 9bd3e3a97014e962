//! The methods for a binary file of rows.

use std::fs::File;

use ratified_runtime::RecordSize;

use super::Input;
use crate::{
    bytes::content::Content,
    error::{FileSourceError, failed},
};

impl Input {
    pub(crate) fn complete_row_file(&self) -> Option<&File> {
        if let Content::Rows(index) = &self.file { (!index.is_incomplete()).then_some(&index.file) } else { None }
    }

    pub(crate) fn check_row_file(&self) -> Result<(), FileSourceError> {
        match &self.file {
            Content::Rows(index) if !index.is_intact().map_err(failed(self.path()))? => {
                Err(FileSourceError::Changed { path: self.path().to_owned(), at: self.position() })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn unread_rows(&self) -> u64 {
        let Content::Rows(index) = &self.file else { return 0 };
        index.rows_before(self.limit.unwrap_or(u64::MAX)).saturating_sub(self.ends.count)
    }

    pub(crate) fn take_rows(&mut self, size: RecordSize) -> Result<(), FileSourceError> {
        let Content::Rows(index) = &self.file else { return Ok(()) };
        let end = index.offset(self.ends.count + size.rows);
        while self.taken.length < end && self.peek()?.is_some() {
            self.take(usize::try_from(end - self.taken.length).unwrap_or(usize::MAX).min(self.ahead().len()));
        }
        self.decoded_bytes += size.bytes as u64;
        Ok(())
    }
}
