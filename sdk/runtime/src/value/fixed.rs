//! Tells records whose type fixes their fields from those whose content does.

use std::fmt;

use serde::{
    Serialize, Serializer,
    ser::{Impossible, SerializeStruct},
};

use super::struct_only::reject_all_but_structs;

/// Whether this is a struct that has written all its fields, so that every value of its type has the same ones.
pub fn has_fixed_fields(record: &impl Serialize) -> bool {
    record.serialize(StructOnly).is_ok()
}

struct StructOnly;

impl Serializer for StructOnly {
    type Ok = ();

    reject_all_but_structs!();

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, fmt::Error> {
        Ok(self)
    }
}

impl SerializeStruct for StructOnly {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &str, _: &T) -> Result<(), fmt::Error> {
        Ok(())
    }

    fn skip_field(&mut self, _: &str) -> Result<(), fmt::Error> {
        Err(fmt::Error)
    }

    fn end(self) -> Result<(), fmt::Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_struct_has_fixed_fields() {
        #[derive(Serialize)]
        struct Order {
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
        }
        assert!(has_fixed_fields(&Order { note: Some(1) }));
        assert!(!has_fixed_fields(&Order { note: None }));
        assert!(!has_fixed_fields(&serde_json::json!({ "note": 1 })));
    }
}
