//! Reads numbers without changing them, for authors of sources and sinks.
//!
//! serde passes a number with a fraction as an `f64` unless its target asks for text. That would round decimals and
//! untyped values. The built-in sources instead give a decimal type its digits, and report a number that its target
//! cannot hold.

pub(crate) mod attempts;
pub(crate) mod fixed;
mod json;
pub(crate) mod json_number;
pub(crate) mod number;
pub(crate) mod plain;
mod scan;
pub(crate) mod shape;
pub(crate) mod shared_text;
mod struct_only;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    attempts::{LongNumbers, with_long_numbers},
    json_number::JsonNumber,
    number::{is_decimal, parse_float, visit_text},
};
pub(crate) use self::{
    json::from_own_json,
    json_number::{HAS_ARBITRARY_PRECISION, NUMBER_TOKEN},
};
pub use self::{
    json::{Json, from_json},
    plain::PlainTime,
    shared_text::SharedText,
};
