//! The sources that work with any format: one file, or a directory.

pub(crate) mod batching;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod relocate;
pub(crate) mod row_files;
pub(crate) mod survey;
