//! From a file on disk to UTF-8 text, with the position of the bytes that have been consumed.

pub(crate) mod binary_file;
pub(crate) mod binary_format;
pub(crate) mod content;
pub(crate) mod decoded;
pub(crate) mod encoding;
pub(crate) mod facts;
#[cfg(feature = "gzip")]
pub(crate) mod gzip;
pub(crate) mod input;
pub(crate) mod json_array;
pub(crate) mod json_objects;
pub(crate) mod run;
pub(crate) mod scratch;
pub(crate) mod signatures;
pub(crate) mod tail;
pub(crate) mod watched;
pub(crate) mod writers;
