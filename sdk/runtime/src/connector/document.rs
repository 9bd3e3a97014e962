//! What the connectors share about JSON documents. `docs/reference/values.md` has the rules.

use serde::{
    Deserializer,
    de::{IgnoredAny, Visitor},
};

/// Debezium sends this text in place of a large value that an update has not changed.
pub const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder as a JSON string.
pub const QUOTED_PLACEHOLDER: &str = "\"__debezium_unavailable_value\"";

/// Why a source rejects a document that [`is_quoted_json`].
pub const WOULD_LOSE_QUOTES: &str = "the document is a JSON string that holds JSON text, so the job's Avro sink would \
    write it without its quotes. Read the field as an Option<String> in a plain struct";

/// Whether a string is the text of a document.
pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Whether a document is a string whose content is JSON, such as `"123"`.
pub fn is_quoted_json(document: &str) -> bool {
    document.trim_ascii_start().starts_with('"')
        && serde_json::from_str(document).is_ok_and(|text: String| is_json(&text))
}

/// A document inside this many `Some`.
///
/// serde hides the field types of flattened structs and tagged enums. With two levels, only a `serde_json::Value` or an
/// `Option` of one accepts the document, and the `Option` keeps the document `null`.
#[derive(Debug)]
pub struct Wrapped<D>(pub D, pub u8);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Wrapped<D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        match self.1.checked_sub(1) {
            Some(levels) => visitor.visit_some(Self(self.0, levels)),
            None => self.0.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}
