//! Interprets the text of PostgreSQL values.

use std::{borrow::Cow, iter::Peekable, str::Chars};

use tokio_postgres::types::Type;

/// A type's OID and modifier.
pub(crate) type TypeId = (u32, i32);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Integer,
    Float,
    Bytes,
    Json,
    Timestamp,
    #[default]
    Text,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Encoding {
    kind: Kind,
    /// Set for arrays.
    delimiter: Option<char>,
}

impl Encoding {
    pub(super) fn new(base_type: u32, delimiter: Option<char>) -> Self {
        let kind = match Type::from_oid(base_type) {
            Some(Type::BOOL) => Kind::Bool,
            Some(Type::INT2 | Type::INT4 | Type::INT8 | Type::OID) => Kind::Integer,
            Some(Type::FLOAT4 | Type::FLOAT8) => Kind::Float,
            Some(Type::BYTEA) => Kind::Bytes,
            Some(Type::JSON | Type::JSONB) => Kind::Json,
            Some(Type::TIMESTAMP | Type::TIMESTAMPTZ) => Kind::Timestamp,
            _ => Kind::Text,
        };
        Self { kind, delimiter }
    }

    pub(super) fn interpret(self, value: Value<'_>) -> Datum<'_> {
        match (value, self.delimiter) {
            (Value::Null, _) => Datum::Null,
            (Value::Unchanged, _) => Datum::Unchanged,
            (Value::Text(text), None) => with_iso_timestamp(self.kind, text),
            (Value::Text(text), Some(delimiter)) => {
                // Explicit bounds, as in `[0:1]={a,b}`, are skipped.
                let items = text.split_once('{').map(|(_, items)| items);
                let parsed = items.and_then(|items| array(&mut items.chars().peekable(), self.kind, delimiter));
                parsed.unwrap_or(Datum::Scalar(Kind::Text, text))
            }
        }
    }
}

pub(super) enum Datum<'a> {
    Null,
    Unchanged,
    Scalar(Kind, Cow<'a, str>),
    Array(Vec<Datum<'a>>),
}

fn with_iso_timestamp(kind: Kind, text: Cow<'_, str>) -> Datum<'_> {
    if kind == Kind::Timestamp
        && !text.ends_with("BC")
        && let Some((date, time)) = text.split_once(' ')
    {
        let (time, zone) = time.strip_suffix("+00").map_or((time, ""), |time| (time, "Z"));
        return Datum::Scalar(kind, [date, "T", time, zone].concat().into());
    }
    Datum::Scalar(kind, text)
}

/// Parses the items after an opening brace.
fn array(text: &mut Peekable<Chars<'_>>, kind: Kind, delimiter: char) -> Option<Datum<'static>> {
    let mut items = Vec::new();
    loop {
        items.push(match text.next()? {
            '}' => return Some(Datum::Array(items)),
            '{' => array(text, kind, delimiter)?,
            '"' => with_iso_timestamp(kind, quoted(text)?.into()),
            first if first == delimiter => continue,
            first => {
                let mut item = String::from(first);
                item.extend(std::iter::from_fn(|| text.next_if(|next| *next != delimiter && *next != '}')));
                if item == "NULL" { Datum::Null } else { with_iso_timestamp(kind, item.into()) }
            }
        });
    }
}

fn quoted(text: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut item = String::new();
    loop {
        item.push(match text.next()? {
            '"' => return Some(item),
            '\\' => text.next()?,
            other => other,
        });
    }
}

pub(super) fn bytea(text: &str) -> Result<Vec<u8>, &'static str> {
    text.strip_prefix("\\x").and_then(|digits| hex::decode(digits).ok()).ok_or("invalid bytea text")
}

/// The value of one column.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value<'a> {
    /// SQL NULL.
    Null,
    /// A large value that an update did not modify. PostgreSQL sends it only under REPLICA IDENTITY FULL.
    Unchanged,
    /// PostgreSQL's text representation, in ISO date style and UTC.
    Text(Cow<'a, str>),
}
