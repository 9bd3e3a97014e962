//! The rules that decide whether a type holds the text of a number.

use std::{any::type_name, num::ParseFloatError, str::FromStr};

use serde::de::{Error, Visitor};

/// An `f64` keeps any number with this many significant digits.
const F64_DIGITS: usize = 15;
/// Digits this far below the point are the noise of a printed float rather than part of an amount.
const NOISE_SCALE: i64 = 9;
/// The exact value of an `f64` has fewer significant digits than this.
const MAX_PRINTED_DIGITS: usize = 800;
/// From here on, floats are more than a cent apart.
const CENTS_LIMIT: f64 = (1_u64 << 46) as f64;
const RUST_DECIMAL_SCALE: i64 = 28;

/// A number in decimal notation, without leading and trailing zeros. Equal numbers have equal digits.
#[derive(Debug, PartialEq, Eq)]
pub struct Digits {
    significant: String,
    /// The number of decimal places; negative for a multiple of ten.
    scale: i64,
}

impl Digits {
    /// Ignores the sign. `None` if the text is not a number.
    pub fn of(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [whole, fraction].concat();
        let exponent = i64::from(exponent.parse::<i32>().ok()?);
        if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let significant = digits.trim_matches('0');
        let zeros = digits.len() - digits.trim_end_matches('0').len();
        let scale = if significant.is_empty() { 0 } else { fraction.len() as i64 - zeros as i64 - exponent };
        Some(Self { significant: significant.to_owned(), scale })
    }

    /// The shortest digits that identify a finite float, as Rust and as `serde_json` print them. They break ties
    /// differently, and sinks use both.
    pub(super) fn of_float(value: f64) -> [Option<Self>; 2] {
        [format!("{value:e}"), serde_json::Value::from(value).to_string()].map(|text| Self::of(&text))
    }

    /// `rust_decimal` has a mantissa of 96 bits, and rounds anything longer.
    pub(super) fn fits_rust_decimal(&self) -> bool {
        let is_small = |mantissa: u128| mantissa < 1 << 96;
        self.scale <= 0 || (self.scale <= RUST_DECIMAL_SCALE && self.significant.parse().is_ok_and(is_small))
    }
}

/// Whether a number is the same after it has been an `f64`, or is one that was printed with surplus digits, such as
/// 0.10000000000000001.
pub fn is_float(text: &str) -> bool {
    if text.len() <= F64_DIGITS && !text.contains(['e', 'E']) {
        return true;
    }
    let (Some(digits), Ok(float)) = (Digits::of(text), text.parse::<f64>()) else { return false };
    let precision = digits.significant.len().saturating_sub(1);
    let may_be_noise = digits.scale >= NOISE_SCALE && (F64_DIGITS..MAX_PRINTED_DIGITS).contains(&precision);
    let digits = Some(digits);
    let [as_rust_prints, as_json_prints] = Digits::of_float(float).map(|shortest| shortest == digits);
    if as_rust_prints && as_json_prints {
        return true;
    }
    may_be_noise && (as_rust_prints || as_json_prints || digits == Digits::of(&format!("{float:.precision$e}")))
}

/// Whether a float is so large and so long that it may be the rounded form of another number. A decimal column rejects
/// it.
pub fn is_rounded_float(value: f64) -> bool {
    let is_long = || Digits::of(&format!("{value:e}")).is_some_and(|digits| digits.significant.len() > F64_DIGITS);
    value.abs() >= CENTS_LIMIT && is_long()
}

/// Parses the nearest float.
///
/// # Errors
/// The text is not a number, or would become infinite or zero.
#[inline]
pub fn parse_float<F: FromStr<Err = ParseFloatError> + Into<f64> + Copy>(text: &str) -> Result<F, String> {
    let value: F = text.parse().map_err(|error: ParseFloatError| error.to_string())?;
    let wide: f64 = value.into();
    // A number that underflows needs at least five characters, as in `1e-46`.
    let is_extreme = wide.is_infinite() || (wide == 0.0 && text.len() > 4);
    if is_extreme && Digits::of(text).is_some_and(|digits| !digits.significant.is_empty()) {
        return Err(format!("it is outside the range of {}", type_name::<F>()));
    }
    Ok(value)
}

/// Whether a visitor builds a decimal type, such as those of `rust_decimal` and `bigdecimal`. They accept any kind of
/// value, so only their name reveals that they need text.
#[inline]
pub fn is_decimal<V>() -> bool {
    let name = type_name::<V>();
    ["DecimalVisitor", "DecimalStrVisitor", "DecimalFromString", "Decimal>"].iter().any(|end| name.ends_with(end))
}

/// Passes text to a visitor.
///
/// # Errors
/// The visitor rejects the text, or is a decimal type that would round it.
#[inline]
pub fn visit_text<'de, V: Visitor<'de>, E: Error>(visitor: V, text: &str) -> Result<V::Value, E> {
    let may_be_rounded = is_decimal::<V>()
        && text.len() > RUST_DECIMAL_SCALE as usize
        && type_name::<V>().contains("rust_decimal::")
        && Digits::of(text).is_some_and(|digits| !digits.fits_rust_decimal());
    if may_be_rounded {
        return Err(E::custom("the number has more digits than rust_decimal keeps; use BigDecimal or String"));
    }
    visitor.visit_str(text)
}
