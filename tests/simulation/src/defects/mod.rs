//! TODO

pub mod core_defect;
pub mod model_defect;
pub mod named_tests;
pub mod search;
pub mod source_edits;
pub mod workspace_copy;
