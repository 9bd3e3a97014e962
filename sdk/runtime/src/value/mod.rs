//! Reads numbers without changing them, for authors of sources and sinks.
//!
//! serde passes a number with a fraction as an `f64` unless its target asks for text. That would round decimals and untyped
//! values. The built-in sources instead give a decimal type its digits, and report a number that its target cannot hold.

mod attempts;
#[doc(hidden)]
pub mod document;
mod fixed;
mod json;
mod json_number;
mod number;
mod plain;
mod scan;
mod shape;
mod shared_text;
#[cfg(test)]
mod tests;

#[cfg(feature = "csv")]
pub(crate) use self::number::{Digits, is_float};
pub use self::{
    attempts::{LongNumbers, with_long_numbers},
    fixed::has_fixed_fields,
    json::{Json, from_json},
    json_number::JsonNumber,
    number::{is_decimal, is_rounded_float, parse_float, visit_text},
    plain::{PlainDecimal, PlainTime},
    shape::Shape,
    shared_text::SharedText,
};
pub(crate) use self::{
    json::from_own_json,
    json_number::{HAS_ARBITRARY_PRECISION, NUMBER_TOKEN},
};
