//! The properties of a catalog or a table.

pub(crate) type Properties = std::collections::BTreeMap<String, String>;
