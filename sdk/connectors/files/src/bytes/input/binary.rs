//! Takes rows from an [`Input`] that is a binary file, such as Parquet. Each row counts as a line.

use std::fs::File;

use ratified_runtime::RecordSize;

use super::Input;
use crate::{
    bytes::content::Content,
    error::{FileSourceError, failed},
};

impl Input {
    pub(crate) fn complete_row_file(&self) -> Option<&File> {
        match &self.file {
            Content::Rows(file) if !file.is_incomplete() => Some(&file.file),
            _ => None,
        }
    }

    pub(crate) fn check_row_file(&self) -> Result<(), FileSourceError> {
        match &self.file {
            Content::Rows(file) if !file.is_intact().map_err(failed(self.path()))? => {
                Err(self.changed(self.position()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn unread_rows(&self) -> u64 {
        let Content::Rows(file) = &self.file else { return 0 };
        file.rows_before(self.limit.unwrap_or(u64::MAX)).saturating_sub(self.ends.count)
    }

    pub(crate) fn take_rows(&mut self, size: RecordSize) -> Result<(), FileSourceError> {
        let Content::Rows(file) = &self.file else { return Ok(()) };
        self.take_until(file.offset(self.ends.count + size.rows))?;
        self.decoded_bytes += size.bytes as u64;
        Ok(())
    }
}
