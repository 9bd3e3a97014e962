//! The sources that work with any format: one file, or a directory. A `Format` creates a file's decoder, and a
//! *letter* is a dead letter.

pub(crate) mod batching;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod relocate;
pub(crate) mod row_files;
pub(crate) mod survey;
