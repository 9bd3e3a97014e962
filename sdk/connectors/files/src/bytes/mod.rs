//! From a file on disk to UTF-8 text, with the position of the bytes that have been consumed.

pub(crate) mod binary_file;
pub(crate) mod binary_format;
pub(crate) mod buffered_lines;
pub(crate) mod content;
pub(crate) mod decoded;
pub(crate) mod encoding;
#[cfg(feature = "gzip")]
pub(crate) mod gzip;
pub(crate) mod input;
pub(crate) mod json_array;
pub(crate) mod json_objects;
pub(crate) mod letter_context;
pub(crate) mod plain_file;
pub(crate) mod read_options;
pub(crate) mod scratch;
pub(crate) mod signatures;
pub(crate) mod writers;
