//! The options of a CSV source, without its record type.

use super::record::Limits;
use crate::records::{path_columns::PathColumns, text_columns::TextColumns};

/// `None` means that the header decides.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    pub(crate) delimiter: Option<u8>,
    pub(crate) has_header: Option<bool>,
    pub(crate) column_names: Vec<String>,
    pub(crate) skip_lines: Option<u64>,
    pub(crate) trim: Option<bool>,
    pub(crate) decimal_comma: bool,
    pub(crate) infer_header: bool,
    pub(crate) infer_quoting: bool,
    pub(crate) skip_blank_rows: bool,
    pub(crate) limits: Limits,
    pub(crate) required: Vec<String>,
    pub(crate) renamed: Vec<(String, String)>,
    pub(crate) ignored: Vec<String>,
    pub(crate) path_columns: PathColumns,
    pub(crate) text_columns: TextColumns,
}
