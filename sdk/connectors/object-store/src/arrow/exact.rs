//! Decides whether a column holds a value exactly.

use std::borrow::Cow;

use arrow_schema::TimeUnit;

pub(super) fn fits_mantissa(value: i128, bits: u32) -> bool {
    let magnitude = value.unsigned_abs();
    magnitude.leading_zeros() + magnitude.trailing_zeros() + bits >= u128::BITS
}

/// Whether the nearest `f32` is the same number, or prints as the same number, as 0.1 does.
pub(super) fn fits_f32(value: f64) -> bool {
    let narrow = value as f32;
    value.is_nan() || f64::from(narrow) == value || narrow.to_string().parse() == Ok(value)
}

/// The integer that a float with this many significant bits stands for. A larger one may have been rounded.
pub(super) fn whole_float(value: f64, bits: u32) -> Result<i64, String> {
    match value.fract() == 0.0 {
        true if value.abs() < (1_u64 << bits) as f64 => Ok(value as i64),
        true => Err(format!("the float {value} may have lost digits")),
        false => Err(format!("{value} is not an integer")),
    }
}

/// The number without an exponent, or `None` if the text is not a number.
pub(crate) fn plain_decimal(text: &str) -> Option<Cow<'_, str>> {
    let scientific = text.split_once(['e', 'E']);
    let (whole, fraction) = split_digits(scientific.map_or(text, |(mantissa, _)| mantissa));
    if whole.len() + fraction.len() == 0 || !whole.bytes().chain(fraction.bytes()).all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let Some((_, exponent)) = scientific else { return Some(text.into()) };
    let exponent: i8 = exponent.parse().ok()?;
    let zeros = "0".repeat(exponent.unsigned_abs().into());
    let digits = format!("{zeros}{whole}{fraction}{zeros}");
    let (whole, fraction) =
        digits.split_at_checked((zeros.len() + whole.len()).checked_add_signed(exponent.into())?)?;
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    Some(format!("{}{whole:0>1}.{fraction:0>1}", if text.starts_with('-') { "-" } else { "" }).into())
}

/// Whether a plain decimal number has no non-zero digits beyond the scale.
pub(crate) fn fits_scale(text: &str, scale: i8) -> bool {
    let (whole, fraction) = split_digits(text);
    whole
        .bytes()
        .chain(fraction.bytes())
        .skip(whole.len().saturating_add_signed(scale.into()))
        .all(|digit| digit == b'0')
}

fn split_digits(text: &str) -> (&str, &str) {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    unsigned.split_once('.').unwrap_or((unsigned, ""))
}

/// Whether a duration has no non-zero digits below the unit.
pub(super) fn fits_unit(text: &str, unit: TimeUnit) -> bool {
    let kept = match unit {
        TimeUnit::Second => 0,
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 6,
        TimeUnit::Nanosecond => 9,
    };
    let (_, fraction) = text.split_once('.').unwrap_or_default();
    fraction.bytes().take_while(u8::is_ascii_digit).skip(kept).all(|digit| digit == b'0')
}
