//! From text to records: what the decoders of all formats share. An *unreadable* record has a reason instead of a
//! value, and becomes a dead letter (*letter*). A *batch* is a record that holds many rows.

pub(crate) mod blocks;
pub(crate) mod cursor;
pub(crate) mod decode;
pub(crate) mod lag;
pub(crate) mod letter;
pub(crate) mod path_columns;
pub(crate) mod record;
pub(crate) mod text_columns;
pub(crate) mod thread;
