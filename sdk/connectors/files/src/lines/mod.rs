//! Text files, line by line.

pub(crate) mod reader;
pub(crate) mod source;
