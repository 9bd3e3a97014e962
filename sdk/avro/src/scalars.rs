//! Passes a scalar to a visitor, in the form that its Rust type needs.

use std::any::type_name;

use ratified_runtime::{
    spi::{LongNumbers, document::Wrapped, is_decimal, parse_float, visit_text},
    value::Json,
};
use serde::de::{Deserializer as _, IgnoredAny, Visitor, value::SeqDeserializer};

use super::{Problem, RAW_VALUE, logical::Logical, schema::Integer};

/// The kind of value that the Rust type requests.
#[derive(Clone, Copy)]
pub(super) enum Hint {
    Any,
    Ignored,
    Option,
    Integer,
    F32,
    F64,
    Text,
    Bytes,
    Sequence,
    /// A `Box<RawValue>`.
    Raw,
    /// The type is *hidden* in a flattened struct or a tagged enum, and gets JSON as `Some(Some(document))`.
    Wrapped,
    Struct(&'static [&'static str]),
}

/// Whether serde buffers the value for a flattened struct or a tagged enum.
pub(super) fn is_buffering(visitor: &str) -> bool {
    visitor.contains("ContentVisitor")
}

/// A `float` is the number that it prints as: 0.1, not 0.10000000149.
#[inline]
pub(super) fn visit_float<'de, V: Visitor<'de>>(value: f32, hint: Hint, visitor: V) -> Result<V::Value, Problem> {
    if matches!(hint, Hint::F32 | Hint::Ignored) && !is_decimal::<V>() {
        return visitor.visit_f32(value);
    }
    visit_double(zmij::Buffer::new().format(value).parse().unwrap_or(value.into()), hint, visitor)
}

#[inline]
pub(super) fn visit_double<'de, V: Visitor<'de>>(value: f64, hint: Hint, visitor: V) -> Result<V::Value, Problem> {
    if is_decimal::<V>() {
        return visit_text(visitor, &value.to_string());
    } else if !value.is_finite() && type_name::<V>().contains("serde_json::") {
        return Err(Problem::invalid(format_args!("a JSON value cannot hold {value}; use a struct with a float")));
    } else if matches!(hint, Hint::F32) && nearest_float(value).is_none() {
        return Err(Problem::invalid(format_args!("{value:e} is outside the range of f32")));
    }
    visitor.visit_f64(value)
}

/// `None` if it would become infinite or zero.
pub(super) fn nearest_float(value: f64) -> Option<f32> {
    Some(value as f32).filter(|near| near.is_finite() == value.is_finite() && (*near == 0.0) == (value == 0.0))
}

#[inline]
pub(super) fn visit_integer<'de, V: Visitor<'de>>(
    value: i64,
    integer: &Integer,
    hint: Hint,
    visitor: V,
) -> Result<V::Value, Problem> {
    match (hint, integer.logical) {
        // `is_promoted` means that the reader's schema has a float. An `f64` holds every integer up to 2^53.
        (Hint::Any, _) if integer.is_promoted && !is_decimal::<V>() && value.unsigned_abs() <= 1 << 53 => {
            visitor.visit_f64(value as f64)
        }
        (_, Logical::None) | (Hint::Ignored, _) => visitor.visit_i64(value),
        (Hint::Any | Hint::Text, logical) => {
            let text = logical.format_number(value);
            let text = text.ok_or_else(|| Problem::invalid(format_args!("the time {value} is out of range")))?;
            let is_ordinary = !text.ends_with("infinity") && !text.starts_with("24:");
            visitor.visit_string(text).map_err(|problem| match problem {
                Problem::Invalid(_) if is_ordinary && type_name::<V>().contains("chrono::") => {
                    Problem::Mismatch(format!("it is a {logical}, which needs another chrono type"))
                }
                problem => problem,
            })
        }
        (Hint::Struct(["secs", "nanos"]), Logical::Duration(count)) => {
            let parts = [value.div_euclid(count), value.rem_euclid(count) * (1_000_000_000 / count)];
            SeqDeserializer::new(parts.into_iter()).deserialize_any(visitor)
        }
        _ => visitor.visit_i64(in_unit(value, integer)?),
    }
}

/// A time in the unit of the reader's schema.
pub(super) fn in_unit(value: i64, Integer { logical, unit, .. }: &Integer) -> Result<i64, Problem> {
    if logical == unit {
        return Ok(value);
    }
    let other_kind = || Problem::Mismatch(format!("it is a {logical}, but the reader's schema has a {unit}"));
    let (from, to) = logical.units_beside(*unit).ok_or_else(other_kind)?;
    let converted = (i128::from(value) * i128::from(to)).div_euclid(from.into());
    converted.try_into().map_err(|_| Problem::invalid(format_args!("the time {value} does not fit a {unit}")))
}

pub(super) fn visit_bytes<'de, V: Visitor<'de>>(
    bytes: &[u8],
    logical: Logical,
    hint: Hint,
    visitor: V,
) -> Result<V::Value, Problem> {
    match (hint, logical) {
        (Hint::Ignored, _) => visitor.visit_unit(),
        (Hint::Sequence, _) | (Hint::Any, Logical::None) => {
            SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor)
        }
        (Hint::Bytes, _) | (_, Logical::None) => visitor.visit_bytes(bytes),
        (_, Logical::Text) => {
            visit_text(visitor, str::from_utf8(bytes).map_err(|_| Problem::invalid("a string is not UTF-8"))?)
        }
        (_, Logical::Uuid) => visitor.visit_string(logical.format_bytes(bytes).unwrap_or_default()),
        _ => visit_decimal(logical.format_bytes(bytes), hint, visitor),
    }
}

pub(super) fn visit_decimal<'de, V: Visitor<'de>>(
    text: Option<String>,
    hint: Hint,
    visitor: V,
) -> Result<V::Value, Problem> {
    let text = text.ok_or_else(|| Problem::invalid("a decimal is empty or has thousands of digits"))?;
    match hint {
        Hint::Integer => {
            let digits = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
            let rounded = |_| Problem::invalid(format_args!("{text} would be rounded; use a decimal type"));
            visitor.visit_i64(digits.parse().map_err(rounded)?)
        }
        Hint::F32 => visitor.visit_f32(parse_float(&text).map_err(Problem::Invalid)?),
        Hint::F64 => visitor.visit_f64(parse_float(&text).map_err(Problem::Invalid)?),
        _ => visit_text(visitor, &text),
    }
}

/// Passes the content of a JSON document.
pub(super) fn visit_json<'de, V: Visitor<'de>>(text: &'de str, hint: Hint, visitor: V) -> Result<V::Value, Problem> {
    let invalid = |error| Problem::invalid(format_args!("its JSON does not fit: {error}; read it as a String"));
    serde_json::from_str::<IgnoredAny>(text).map_err(invalid)?; // `Json::new` requires exactly one valid JSON value.
    let numbers = LongNumbers::default();
    let json = Json::new(text, &numbers);
    let visited = match hint {
        Hint::Struct(fields) => json.deserialize_struct("", fields, visitor),
        // A `Value` unwraps every `Some`, and an `Option` only one. The second makes an `Option<String>` fail.
        Hint::Wrapped => Wrapped(json, 2).deserialize_any(visitor),
        Hint::Sequence => json.deserialize_seq(visitor),
        Hint::Raw => json.deserialize_newtype_struct(RAW_VALUE, visitor),
        Hint::F32 | Hint::F64 => json.deserialize_f64(visitor),
        _ => json.deserialize_any(visitor),
    };
    if numbers.has_any() {
        return Err(Problem::invalid(
            "its JSON has a number that an f64 would round, in a flattened struct or an enum; read it as a String",
        ));
    }
    visited.map_err(invalid)
}
