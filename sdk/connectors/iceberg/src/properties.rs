//! The properties of a catalog or a table.

pub(crate) type Properties = std::collections::BTreeMap<String, String>;

pub(crate) fn has_value(properties: &Properties, key: &str, wanted: &str) -> bool {
    properties.get(key).is_some_and(|value| value.eq_ignore_ascii_case(wanted))
}
