//! Keeps a `serde_json::Value` from changing its meaning between a JSON field of a source and one of a sink.
//!
//! Such a field has a missing value and the document `null`, but a `Value` has one null. A string in a `Value` is either a
//! document or, as the Avro writer takes it, the text of one. A `Value` does not show where it came from, so the process
//! records which kinds its sources have passed on:
//!
//! 1. A sink that gives the other meaning to a rare kind [announces](Ambiguous::announce) that when it opens.
//! 2. A source [rejects](Ambiguous::check_read) the announced kinds, and [notes](Ambiguous::note) all others.
//! 3. A sink [fails](Ambiguous::check_write) at a value that could be of a noted kind, if it would give it the other meaning.
//!
//! Only the last step is needed for a correct result. The first two make a dead letter instead of stopping the job.
//! State and the positions of sources carry the noted kinds to the next process.
//!
//! # Cases
//! These cases fail when a `Value` passes from Avro or change capture to an Avro or PostgreSQL sink:
//!
//! | Read into a `Value` | Condition | Result |
//! |---|---|---|
//! | The document `null` | Its Avro field is nullable | A dead letter |
//! | The document `null` | A sink has a nullable `Json` field, or `Value` records and a nullable JSON column | A dead letter |
//! | A string with JSON in it, such as `"123"` | A sink has a `Json` field | A dead letter |
//! | A missing value | It goes to a required `Json` field, or to a JSON column that is NOT NULL | A dead letter |
//! | A missing value | It goes to a nullable JSON column, in a struct's plain `Value` field | The job stops |
//!
//! With change capture, the `null` and the string are errors of `Row::deserialize`, and a missing value stops the job.
//!
//! An `Option<Value>` distinguishes a missing value from `null`, except in a flattened struct or a tagged or untagged enum.
//!
//! The noted kinds belong to the whole process, so they also affect other fields and other jobs. For example, suppose that any
//! source has read a missing value into a `Value`. From then on, no sink writes `Value::Null` or `Some(Value::Null)` as the
//! document `null`. This can stop a job at a value that no source rejected, such as one that was in state before the program
//! had the sink.
//!
//! A restart does not clear the noted kinds. An engine must call the source's `seek` before it writes restored values.
//!
//! # Migrating state
//! The remedy is an `Option<String>` field. This migration is for a nullable field, in which null was a missing value:
//!
//! ```
//! use ratified::job::State;
//! use serde_json::Value;
//!
//! let text = |value: &Value| (!value.is_null()).then(|| value.to_string());
//! let state = State::<Vec<Option<String>>>::version(2).migrate(1, move |old: Vec<Value>| old.iter().map(text).collect());
//! ```

use std::{
    ops::{BitOr, BitOrAssign},
    sync::atomic::{AtomicU8, Ordering::Relaxed},
};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{IgnoredAny, Visitor},
};

const REMEDY: &str =
    "Read and write the field as an Option<String> in a plain struct, which holds the document's text.";

static NOTED: AtomicU8 = AtomicU8::new(0);
static ANNOUNCED: AtomicU8 = AtomicU8::new(0);

/// A set of the kinds of values that a `serde_json::Value` cannot tell from another. Its bits are stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ambiguous(pub(crate) u8);

impl Ambiguous {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// A document that is a string whose content is JSON, such as `"123"`.
    pub const QUOTED: Self = Self(1);
    /// The document `null`.
    pub const NULL: Self = Self(2);
    /// A missing value in a JSON field.
    pub const MISSING: Self = Self(4);
    /// An object or array with strings, which a program may extract. It is noted only if a sink has announced `QUOTED`.
    pub const NESTED: Self = Self(8);
    /// Any document. A sink announces it if it has a JSON field. No source notes it.
    pub const ANY: Self = Self(16);

    /// The kind of a document.
    pub fn of(document: &str) -> Self {
        match document.trim_ascii() {
            "null" => Self::NULL,
            text if is_container(text) && Self::QUOTED.is_announced() && text.contains('"') => Self::NESTED,
            text if text.starts_with('"') && serde_json::from_str(text).is_ok_and(|text: String| is_json(&text)) => {
                Self::QUOTED
            }
            _ => Self::NONE,
        }
    }

    /// Whether this is the empty set.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Tells the sources of this process that a sink would change these kinds.
    pub fn announce(self) {
        ANNOUNCED.fetch_or(self.0, Relaxed);
    }

    /// Whether a sink has announced one of these kinds.
    pub fn is_announced(self) -> bool {
        self.0 & ANNOUNCED.load(Relaxed) != 0
    }

    /// For a source that is about to pass on a value of this kind. An `Option` tells `null` from a missing value.
    ///
    /// # Errors
    /// A sink would change it.
    pub fn check_read(self, is_in_option: bool) -> Result<(), String> {
        if self.is_announced() && !(self == Self::NULL && is_in_option) { Err(self.rejection()) } else { Ok(()) }
    }

    /// Why a source rejects this kind.
    pub fn rejection(self) -> String {
        let change = match self {
            Self::QUOTED => "a JSON string that holds JSON text could lose its quotes",
            _ => "the JSON document null could become a missing value",
        };
        format!("in a serde_json::Value, {change}. {REMEDY} If state holds the field, migrate that state")
    }

    /// Records that a source has passed on these kinds, in this process or an earlier one.
    #[inline]
    pub fn note(self) {
        if !self.is_empty() && self.0 & !NOTED.load(Relaxed) != 0 {
            NOTED.fetch_or(self.0, Relaxed);
        }
    }

    /// The kinds to store with state.
    pub fn noted() -> Self {
        Self(NOTED.load(Relaxed))
    }

    /// For a sink that is about to write a value which it would change if it were of this kind.
    ///
    /// # Errors
    /// A source has passed on that kind.
    #[inline]
    pub fn check_write(self) -> Result<(), String> {
        if self.0 & NOTED.load(Relaxed) == 0 { Ok(()) } else { Err(self.doubt()) }
    }

    /// Why a sink fails at a value that could be of this kind.
    pub fn doubt(self) -> String {
        let meanings = match self {
            Self::NULL | Self::MISSING => "a missing value or the JSON document null",
            _ => "a JSON string or the JSON text in it",
        };
        format!(
            "this serde_json::Value may be {meanings}. {REMEDY} If state holds such values, migrate it, and choose their \
             meaning there"
        )
    }
}

impl BitOr for Ambiguous {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Ambiguous {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// Whether a string could be the text of a document.
pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Whether JSON text is an object or an array.
pub fn is_container(json: &str) -> bool {
    json.trim_ascii_start().starts_with(['{', '['])
}

/// A document inside this many `Some`.
///
/// serde hides the field types of flattened structs and tagged enums. With two levels, only a `serde_json::Value` or an `Option`
/// of one accepts the document, and the `Option` keeps the document `null`.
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
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}
