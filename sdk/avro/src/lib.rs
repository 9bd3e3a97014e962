//! Avro's binary encoding for serde types, as Ratified's Kafka and Pulsar connectors use it.
//!
//! A writer's schema is [resolved](Schema::resolved) against a reader's, and fields are then matched with the Rust type
//! by name. Each error says whether it concerns one record or all records of the schema. The rules of
//! `docs/reference/values.md` also apply.
//!
//! # Why not `apache-avro`
//!
//! As of its version 0.22:
//!
//! - It does not limit the nesting of a value. One message of a recursive schema can overflow the stack and end the
//!   process, where this codec returns an error for a dead letter.
//! - Its allocation limit is one setting for the whole process, and does not depend on the size of the message.
//! - It resolves a reader schema only by first building a tree of `Value`s for each message. Its direct deserializer
//!   panics if it is given a reader schema.
//!
//! # The reader schema
//!
//! A source resolves each message's schema against the topic's reader schema, as the Avro specification defines it. A
//! renamed field is found by its alias, a missing field gets its default, and an unknown symbol becomes the enum's
//! default.
//!
//! A time that is read as an integer is converted to the reader's unit, so an `i64` never mixes milliseconds and
//! microseconds. A plain `long` has no unit, and is taken to have the reader's.
//!
//! The reader schema starts as the topic's newest version at the job's first start. The job stores that choice with its
//! position. When a later version adds fields or symbols, the job adds them to the reader schema and logs a warning.
//! Existing fields keep their names and units. If a topic has several record types, each has its own reader schema, and
//! fields of the same name have one unit.
//!
//! A `serde_json::Value` has exactly the fields of the reader schema. It lacks a field that was removed before the
//! job's first start. A field that is removed later gets its default. A struct also gets a removed field from the
//! messages that have it.
//!
//! A field of a Kafka Connect record is a column. If it was added or dropped after the job's first start, a `Value` has
//! it only in the messages that have it, since the destination may lack it too.
//!
//! If the specification cannot resolve a field, the Rust type decides. For example, suppose that an old version lacks a
//! field without a default. The Rust field must then be an `Option` or have `#[serde(default)]`.
//!
//! To choose the schema yourself, or to move a job to a newer one, call `.reader_schema(text)?` on the source. A
//! version that this schema cannot resolve then stops the job. A single value that it cannot hold, such as a null, is a
//! dead letter.
//!
//! # Types
//!
//! Fields are matched with the Rust type by name or alias. The type's name does not matter, and fields that it lacks
//! are skipped.
//!
//! | Avro | Rust |
//! |---|---|
//! | `int`, `long` | Any number type that holds the value exactly |
//! | `float`, `double` | `f32`, `f64` or a decimal type |
//! | `string`, `enum` | `String`, or an enum of unit variants |
//! | `bytes`, `fixed` | `Vec<u8>` or `Bytes` |
//! | A union with `null` | `Option` |
//! | Another union | An enum whose variants are named like its types, such as `Card { .. }` or `Long(i64)` |
//! | `decimal` | `rust_decimal::Decimal`, `String`, a float, or an integer type that holds the value exactly |
//! | `date`, `time-*` | The `chrono` type, a `String` in ISO 8601, or an integer in the reader's unit |
//! | `timestamp-*`, `local-timestamp-*` | The same |
//! | `uuid` | `Uuid` or `String` |
//!
//! A `float` is read as the number that it prints as: 0.1, not 0.10000000149.
//!
//! `serde_json::Value` and flattened structs get logical types as text, and bytes as a list of numbers. They lose the
//! name of a union's type. A `Value` rejects NaN and infinities.
//!
//! ## Debezium and Kafka Connect
//!
//! These types are recognized by their `connect.name`. Read into a `serde_json::Value`, they fit the PostgreSQL columns
//! that they came from. [`ConnectJson`] reads them from Connect's JSON too.
//!
//! | Type | Read as |
//! |---|---|
//! | `Date` | `date` |
//! | `Time`, `MicroTime`, `NanoTime` | `time-*` |
//! | Debezium's `Timestamp`, `MicroTimestamp`, `NanoTimestamp` | `local-timestamp-*` |
//! | `MicroDuration`, `NanoDuration` | `std::time::Duration`, or ISO 8601 text such as `PT26H0M1.5S` |
//! | `VariableScaleDecimal` | `decimal` |
//! | `Json` | The document, as described below. A `String` gets its text |
//!
//! As text, infinite timestamps are `infinity` and `-infinity`. PostgreSQL rejects the text of a year before 1 or after
//! 9999, so such a row is a dead letter. Other types, such as `Bits`, are read as they are stored.
//!
//! # Writing
//!
//! The same types apply. Fields that the value lacks get their defaults. A time is cut to the schema's unit, and a
//! float becomes the nearest `float`. A record is a dead letter if:
//!
//! - any other value would overflow or be rounded;
//! - it has a field that the schema lacks;
//! - a value fits several types of a union equally well, and its struct or variant is not named like one of them.
//!
//! # JSON documents
//!
//! `docs/reference/values.md` has the rules for Debezium's `Json`. These are the details:
//!
//! - A `Box<RawValue>` holds the document's text, as a `String` does. serde does not support it in transform state,
//!   flattened structs or tagged enums.
//! - A type other than a Rust string reads Debezium's placeholder as a JSON string. It reads an empty text as `null`,
//!   which Debezium sends for a column that the old row of a change lacks.
//!
//! A relay to Avro through a `Value` would unquote the document `"123"`. If a job's sink has a `Json` field, its source
//! therefore rejects such a document, unless it reads a `String`. In your own loop, relay documents as `String`.
//!
//! The variants of an untagged enum should have the same type for a `Json` field. A catch-all `Value` variant may
//! follow them. With other mixes, a document that is a string or `null` can be a dead letter.
//!
//! In an enum or a flattened struct, use a `String` for a document with a number that an `f64` would round. No other
//! type accepts it there.
//!
//! # Limits
//!
//! | Subject | Limit |
//! |---|---|
//! | Nesting of a value | 100 levels. A union counts as one |
//! | A decoded value | An estimated 64 MiB, plus 128 times the size of its datum |
//! | Items that take no bytes, such as nulls | 100,000 in a datum |
//! | A decimal | 4,096 bytes |
//! | Fields that a Connect payload omits | 1 MiB of defaults |
//! | A schema, with those that it refers to | 200,000 JSON values |
//! | A type's full name | 1,000 bytes |
//!
//! A value beyond a limit is a dead letter. A schema beyond one is invalid. A `serde_json::Value` needs 32 bytes for
//! each byte of a `bytes` field, so read large ones into a struct.

mod attempts;
mod binary;
mod connect;
mod de;
mod decimal;
mod encode;
mod errors;
mod evolve;
mod input;
mod json;
mod limits;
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

use self::limits::shown;
pub use self::{
    attempts::{ReadOptions, read_datum, read_datum_with},
    binary::{read_long, with_length, write_bytes, write_long},
    connect::{ConnectJson, ConnectProblem},
    encode::to_datum,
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
    /// Escapes the text, and omits the middle of a long one. It can quote a record's values and names.
    #[cold]
    #[must_use]
    pub fn shortened(mut self) -> Self {
        let (Self::Invalid(why) | Self::Mismatch(why)) = &mut self;
        *why = shown(why);
        self
    }

    #[cold]
    fn invalid(why: impl Display) -> Self {
        Self::Invalid(why.to_string())
    }

    #[cold]
    fn in_field(mut self, name: &str) -> Self {
        let (Self::Invalid(why) | Self::Mismatch(why)) = &mut self;
        *why = format!("field {:?}: {why}", format!("{name:.100}"));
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
