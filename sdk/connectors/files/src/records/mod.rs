//! From text to records: what the decoders of all formats share.

pub(crate) mod blocks;
pub(crate) mod cursor;
pub(crate) mod decode;
pub(crate) mod lag;
pub(crate) mod letter;
pub(crate) mod path_columns;
pub(crate) mod record;
pub(crate) mod text_columns;
pub(crate) mod thread;
