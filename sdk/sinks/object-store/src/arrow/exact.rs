//! Decides whether a column holds a value exactly.

use arrow_schema::TimeUnit;

/// Whether a float with this many significant bits holds the integer.
pub(super) fn fits_mantissa(value: i128, bits: u32) -> bool {
    let magnitude = value.unsigned_abs();
    magnitude.leading_zeros() + magnitude.trailing_zeros() + bits >= u128::BITS
}

/// Whether the nearest `f32` is the same number, or prints as the same number, as 0.1 does.
pub(super) fn fits_f32(value: f64) -> bool {
    let narrow = value as f32;
    value.is_nan() || f64::from(narrow) == value || narrow.to_string().parse() == Ok(value)
}

/// Whether the text is a plain decimal number without non-zero digits beyond the scale.
pub(super) fn fits_scale(text: &str, scale: i8) -> bool {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    digits().next().is_some()
        && digits().all(|digit| digit.is_ascii_digit())
        && digits().skip(whole.len().saturating_add_signed(scale.into())).all(|digit| digit == b'0')
}

/// Whether a time has no non-zero digits below the unit.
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
