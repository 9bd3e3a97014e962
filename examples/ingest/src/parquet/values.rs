//! Infers types from the text of CSV cells and JSON values.

use ratified::{job::CsvRows, value::PlainTime};

use super::types::{ColumnType, SHORT_DIGITS};

/// A summary of one or more values, from which a column's type is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    Null,
    Numbers(Numbers),
    Other(ColumnType),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Numbers {
    /// The most digits before the point.
    pub(super) whole: u8,
    /// The most and the fewest digits after the point, as they are written.
    pub(super) scale: u8,
    pub(super) min_scale: u8,
    /// The most digits after the point without trailing zeros.
    pub(super) places: u8,
    /// Whether all values are written as 64-bit integers.
    pub(super) are_bigints: bool,
    /// Whether all values equal 64-bit integers, even if some are written like `2.0`.
    pub(super) fit_bigint: bool,
    /// Whether any fraction has a trailing zero, as in `1.10`.
    pub(super) is_padded: bool,
}

impl Values {
    const TEXT: Self = Self::Other(ColumnType::Text);

    #[inline]
    pub(super) fn of_cell(rows: &CsvRows<'_>, row: usize, column: usize) -> Self {
        match rows.text(row, column) {
            text if rows.has_decimal_comma() && text.contains('.') => Self::of_string(text),
            text if rows.has_decimal_comma() && text.contains(',') => {
                number(&text.replace(',', "."), false).unwrap_or(Self::TEXT)
            }
            text if rows.has_ambiguous_points() && may_group_thousands(text) => Self::TEXT,
            text => Self::of_text(text),
        }
    }

    #[inline]
    fn of_text(text: &str) -> Self {
        match text {
            "" => Self::Null,
            "true" | "false" | "TRUE" | "FALSE" | "True" | "False" => Self::Other(ColumnType::Boolean),
            _ => number(text, false).unwrap_or_else(|| Self::of_string(text)),
        }
    }

    /// Classifies a JSON value. A string stays text unless it is a date or a time, for which JSON has no other form.
    pub(super) fn of_json(text: &str) -> Self {
        match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
            Some(string) => Self::of_string(string),
            None if text == "null" => Self::Null,
            None => number(text, true).unwrap_or_else(|| Self::of_text(text)),
        }
    }

    /// Classifies a string as a date, a timestamp or text. A time with a non-zero offset or with nanoseconds stays
    /// text, because a timestamp column cannot preserve those.
    #[inline]
    fn of_string(text: &str) -> Self {
        let time = PlainTime::parse(text.as_bytes()).filter(|time| time.micros().is_some());
        Self::Other(match time.map(|time| (time.nanos, time.offset)) {
            Some((None, _)) => ColumnType::Date,
            Some((_, None)) => ColumnType::Timestamp,
            Some((_, Some(0))) => ColumnType::Timestamptz,
            _ => ColumnType::Text,
        })
    }

    pub(super) fn is_text(self) -> bool {
        self == Self::TEXT
    }

    /// Combines two summaries. Values of different kinds make a text column.
    #[inline]
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, values) | (values, Self::Null) => values,
            (Self::Numbers(one), Self::Numbers(other)) => Self::Numbers(Numbers {
                whole: one.whole.max(other.whole),
                scale: one.scale.max(other.scale),
                min_scale: one.min_scale.min(other.min_scale),
                places: one.places.max(other.places),
                are_bigints: one.are_bigints && other.are_bigints,
                fit_bigint: one.fit_bigint && other.fit_bigint,
                is_padded: one.is_padded || other.is_padded,
            }),
            _ if self == other => self,
            _ => Self::TEXT,
        }
    }
}

/// Returns whether this is a number such as `12.000`, which is twelve thousand where the comma is the decimal mark.
pub(super) fn may_group_thousands(text: &str) -> bool {
    let unsigned = text.trim().trim_start_matches(['-', '+']);
    unsigned.split_once('.').is_some_and(|(whole, rest)| {
        matches!(whole.as_bytes(), [b'1'..=b'9', ..])
            && whole.len() <= 3
            && rest.len() == 3
            && whole.bytes().chain(rest.bytes()).all(|digit| digit.is_ascii_digit())
    })
}

/// Classifies a number. Returns `None` for text that a number would not preserve, such as `007` or `+44`. That includes
/// `12E3` in CSV, where it may be a code.
#[inline]
fn number(text: &str, is_json: bool) -> Option<Values> {
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let (whole, mut rest) = unsigned.split_at(digits(unsigned));
    if matches!(whole, [] | [b'0', _, ..]) {
        return None;
    }
    let mut fraction: &[u8] = &[];
    if let [b'.', after @ ..] = rest {
        (fraction, rest) = after.split_at(Some(digits(after)).filter(|count| *count > 0)?);
    }
    let exponent: i8 = match rest {
        [] => 0,
        [b'e' | b'E', exponent @ ..] if is_json || !fraction.is_empty() || exponent.starts_with(b"-") => {
            str::from_utf8(exponent).ok()?.parse().ok()?
        }
        _ => return None,
    };
    let places = fraction.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1);
    let is_small = || whole.len() <= SHORT_DIGITS || (fraction.is_empty() && text.parse::<i64>().is_ok());
    let fit_bigint = rest.is_empty() && places == 0 && is_small();
    let shifted = |count: usize, by: isize| u8::try_from(count.saturating_add_signed(by)).unwrap_or(u8::MAX);
    let scale = shifted(fraction.len(), -isize::from(exponent));
    Some(Values::Numbers(Numbers {
        whole: shifted(whole.len(), exponent.into()),
        scale,
        min_scale: scale,
        places: shifted(places, -isize::from(exponent)),
        are_bigints: fit_bigint && fraction.is_empty(),
        fit_bigint,
        is_padded: places > 0 && places < fraction.len(),
    }))
}
