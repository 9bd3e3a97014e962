//! Finds the values that PostgreSQL accepts but changes.

/// How a column's type changes values when it parses them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::sink) enum Coercion {
    #[default]
    None,
    /// `numeric`, which rounds to its scale if it has one.
    Numeric(Option<i16>),
    /// `date`, which drops a time.
    Date,
    /// `timestamp` and `time`, which drop an offset.
    Local,
    /// `real` and `double precision`, which round an integer to this many significant bits.
    Float(u32),
}

impl Coercion {
    /// Takes the type as `format_type` prints it.
    pub(in crate::sink) fn of(type_name: &str) -> Self {
        match type_name.trim_end_matches("[]") {
            "date" => Self::Date,
            "real" => Self::Float(f32::MANTISSA_DIGITS),
            "double precision" => Self::Float(f64::MANTISSA_DIGITS),
            name if name.ends_with(" without time zone") => Self::Local,
            name if name == "numeric" || name.starts_with("numeric(") => {
                Self::Numeric(name.split_once(',').and_then(|(_, scale)| scale.trim_end_matches(')').parse().ok()))
            }
            _ => Self::None,
        }
    }

    /// Like [`change`](Self::change), for the digits of a value whose type is an integer.
    #[inline]
    pub(super) fn change_of_integer(self, text: &str) -> Option<String> {
        let Self::Float(bits) = self else { return self.change(text) };
        let magnitude: u128 = text.trim_start_matches('-').parse().ok()?;
        let significant_bits = magnitude.checked_ilog2()? + 1 - magnitude.trailing_zeros();
        (significant_bits > bits).then(|| "round it".to_owned())
    }

    /// What the server would do to this text. Text that it cannot parse is left for the server to reject.
    #[inline]
    pub(super) fn change(self, text: &str) -> Option<String> {
        match self {
            Self::None | Self::Numeric(None) | Self::Float(_) => None,
            Self::Numeric(Some(scale)) => {
                (decimal_places(text.trim())? > scale.into()).then(|| format!("round it to {scale} decimal places"))
            }
            Self::Date => has_nonzero_digit(split_time_and_offset(text)?.0).then(|| "drop its time".to_owned()),
            Self::Local => has_nonzero_digit(split_time_and_offset(text)?.1).then(|| "ignore its offset".to_owned()),
        }
    }
}

/// The place of the last digit that is not zero. `None` for zero, and for text that is not a number.
fn decimal_places(text: &str) -> Option<i64> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    if !mantissa.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'+')) {
        return None;
    }
    let last = mantissa.bytes().rposition(|byte| matches!(byte, b'1'..=b'9'))? as i64;
    let point = mantissa.find('.').unwrap_or(mantissa.len()) as i64;
    // The tenths are place 1, and the units place 0.
    let place = if last < point { last - point + 1 } else { last - point };
    place.checked_sub(exponent.parse().ok()?)
}

fn split_time_and_offset(text: &str) -> Option<(&str, &str)> {
    let hours_at = text.get(..text.find(':')?)?.trim_end_matches(|c: char| c.is_ascii_digit()).len();
    let rest = text.get(hours_at..)?;
    let (clock, rest) =
        rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.').unwrap_or(rest.len()));
    let after_sign = rest.trim_start().strip_prefix(['+', '-']).unwrap_or_default();
    Some((clock, after_sign.split(' ').next()?))
}

fn has_nonzero_digit(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_float_column_keeps_only_the_integers_that_it_can_hold() {
        let changes = |column, text| Coercion::of(column).change_of_integer(text).is_some();
        assert_eq!(
            ["0", "16777216", "-16777215", "16777217"].map(|text| changes("real", text)),
            [false, false, false, true]
        );
        assert_eq!(
            ["9007199254740994", "-9007199254740993"].map(|text| changes("double precision[]", text)),
            [false, true]
        );
    }

    #[test]
    fn only_values_that_would_change_are_reported() {
        for (column, kept, changed) in [
            (
                "numeric(10,2)",
                &["1.25", "-1.2500", "100", "125e-2", "0.000", "NaN", "x.123"][..],
                &["1.005", "1e-3"][..],
            ),
            ("numeric(5,-2)[]", &["1200", "0"], &["1250", "1200.5"]),
            ("numeric", &["1.00000000000000000001"], &[]),
            ("date", &["2024-01-31", "2024-01-31T00:00:00Z"], &["2024-01-31 10:00", "2024-01-31T00:00:00.5"]),
            (
                "timestamp(3) without time zone",
                &["2024-01-31", "2024-01-31T10:00:00.5Z", "2024-01-31 10:00+00:00", "Wed Jan 31 10:00:00 2024"],
                &["2024-01-31T10:00:00+02:00", "2024-01-31 10:00 -0530"],
            ),
            ("timestamp with time zone", &["2024-01-31T10:00:00+02:00"], &[]),
        ] {
            let change = |text: &&str| Coercion::of(column).change(text);
            assert_eq!(kept.iter().find(|text| change(text).is_some()), None, "{column}");
            assert_eq!(changed.iter().find(|text| change(text).is_none()), None, "{column}");
        }
    }
}
