//! Avro's binary encoding for serde types, as Ratified's Kafka and Pulsar connectors use it.
//!
//! A writer's schema is [resolved](Schema::resolved) against a reader's, and fields are then matched with the Rust type by
//! name. Each error says whether it concerns one record or all records of the schema.

mod attempts;
mod de;
mod decimal;
mod encode;
mod errors;
mod evolve;
mod input;
mod json;
mod logical;
mod readers;
mod resolve;
mod scalars;
mod schema;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt::Display;

use serde::de::{Expected, Unexpected};

pub use self::{
    attempts::read_datum,
    encode::{to_datum, with_length},
    readers::{Adoption, Readers},
    schema::{NodeSet, Schema},
};

/// Bounds the recursion of schemas and values.
const MAX_DEPTH: u32 = 100;

/// The name by which serde knows `serde_json::value::RawValue`.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

/// Why a value cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// This value is damaged, or does not fit.
    #[error("{0}")]
    Invalid(String),
    /// The schema and the Rust type disagree.
    #[error("{0}")]
    Mismatch(String),
}

impl Problem {
    #[cold]
    fn invalid(why: impl Display) -> Self {
        Self::Invalid(why.to_string())
    }

    #[cold]
    fn in_field(mut self, name: &str) -> Self {
        let (Self::Invalid(why) | Self::Mismatch(why)) = &mut self;
        *why = format!("field {name:?}: {why}");
        self
    }
}

impl serde::de::Error for Problem {
    fn custom<T: Display>(why: T) -> Self {
        errors::count(None);
        Self::invalid(why)
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        errors::count(Some(found));
        match found {
            // Other records of a nullable field may have a value.
            Unexpected::Unit | Unexpected::Option => Self::Invalid(format!("expected {expected}, but found null")),
            found => Self::Mismatch(format!("expected {expected}, but found {found}")),
        }
    }

    fn missing_field(name: &'static str) -> Self {
        errors::count(None);
        Self::Mismatch(format!("the schema has no field {name:?}"))
    }

    fn unknown_field(name: &str, _: &'static [&'static str]) -> Self {
        errors::count(None);
        Self::Mismatch(format!("the type has no field {name:?}"))
    }

    fn unknown_variant(name: &str, _: &'static [&'static str]) -> Self {
        errors::count(None);
        Self::Mismatch(format!("the enum has no variant {name:?}"))
    }
}

impl serde::ser::Error for Problem {
    fn custom<T: Display>(why: T) -> Self {
        Self::invalid(why)
    }
}
