//! Column types, and the rules that infer them without changing a value.

use std::{fmt, str::FromStr};

use ratified::{
    object_store::arrow::schema::{DataType, TimeUnit},
    value::PlainTime,
};
use serde::{Deserialize, Serialize};

const MAX_DIGITS: usize = 38;
/// A decimal with this many digits is stored in eight bytes.
const SHORT_DIGITS: usize = 18;
/// Later rows may be larger than those that were seen.
const SPARE_DIGITS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ColumnType {
    Text,
    Boolean,
    Integer,
    Bigint,
    Double,
    Decimal(u8, u8),
    Date,
    Timestamp,
    Timestamptz,
}

impl FromStr for ColumnType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.to_lowercase().replace(' ', "");
        let decimal = || {
            let (precision, scale) = name.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(',')?;
            let (precision, scale) = (precision.parse().ok()?, scale.parse().ok()?);
            ((1..=38).contains(&precision) && scale <= precision).then_some(Self::Decimal(precision, scale))
        };
        serde_json::from_value(name.as_str().into()).ok().or_else(decimal).ok_or_else(|| {
            format!(
                "unknown type {text:?}; use text, boolean, integer, bigint, double, date, timestamp, timestamptz, or \
                 decimal(P,S) with up to 38 digits"
            )
        })
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decimal(precision, scale) => write!(f, "decimal({precision},{scale})"),
            other => f.write_str(&format!("{other:?}").to_lowercase()),
        }
    }
}

impl ColumnType {
    pub(super) fn data_type(self) -> DataType {
        match self {
            Self::Text => DataType::Utf8,
            Self::Boolean => DataType::Boolean,
            Self::Integer => DataType::Int32,
            Self::Bigint => DataType::Int64,
            Self::Double => DataType::Float64,
            Self::Decimal(precision, scale) => DataType::Decimal128(precision, scale.cast_signed()),
            Self::Date => DataType::Date32,
            Self::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        }
    }

    /// Whether an inferred column may take such a value. Its conversion still checks the range.
    pub(super) fn accepts(self, values: Values) -> bool {
        match (self, values) {
            (Self::Text, _) | (_, Values::Null) | (Self::Decimal(..), Values::Numbers { .. }) => true,
            _ => self == values.column_type(),
        }
    }
}

/// What the values of a column have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    Null,
    /// The most digits before and after the point.
    Numbers {
        whole: usize,
        scale: usize,
        are_bigints: bool,
    },
    Other(ColumnType),
}

impl Values {
    const TEXT: Self = Self::Other(ColumnType::Text);

    #[inline]
    pub(super) fn of_cell(text: &str) -> Self {
        match text {
            "" => Self::Null,
            "true" | "false" | "TRUE" | "FALSE" | "True" | "False" => Self::Other(ColumnType::Boolean),
            _ => number(text, false).unwrap_or_else(|| Self::of_string(text)),
        }
    }

    /// A JSON string stays text unless it is a date or a time, for which JSON has no other form.
    pub(super) fn of_json(text: &str) -> Self {
        match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
            Some(string) => Self::of_string(string),
            None if text == "null" => Self::Null,
            None => number(text, true).unwrap_or_else(|| Self::of_cell(text)),
        }
    }

    /// A column cannot keep an offset or nanoseconds.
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

    #[inline]
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, values) | (values, Self::Null) => values,
            (Self::Numbers { whole, scale, are_bigints }, Self::Numbers { whole: w, scale: s, are_bigints: b }) => {
                Self::Numbers { whole: whole.max(w), scale: scale.max(s), are_bigints: are_bigints && b }
            }
            _ if self == other => self,
            _ => Self::TEXT,
        }
    }

    pub(super) fn column_type(self) -> ColumnType {
        match self {
            Self::Numbers { are_bigints: true, .. } => ColumnType::Bigint,
            Self::Numbers { whole, scale, .. } if whole + scale <= MAX_DIGITS => {
                let precision = if whole + scale + SPARE_DIGITS <= SHORT_DIGITS { SHORT_DIGITS } else { MAX_DIGITS };
                ColumnType::Decimal(precision as u8, scale as u8)
            }
            Self::Null | Self::Numbers { .. } => ColumnType::Text,
            Self::Other(kind) => kind,
        }
    }
}

/// `None` for text that a number would not preserve, such as `007` or `+44`. In CSV, `12E3` may be a code.
#[inline]
fn number(text: &str, is_json: bool) -> Option<Values> {
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let (whole, mut rest) = unsigned.split_at(digits(unsigned));
    if matches!(whole, [] | [b'0', _, ..]) {
        return None;
    }
    if rest.is_empty() {
        let are_bigints = whole.len() <= SHORT_DIGITS || text.parse::<i64>().is_ok();
        return Some(Values::Numbers { whole: whole.len(), scale: 0, are_bigints });
    }
    let mut scale = 0;
    if let [b'.', fraction @ ..] = rest {
        scale = Some(digits(fraction)).filter(|count| *count > 0)?;
        rest = fraction.split_at(scale).1;
    }
    let exponent: i8 = match rest {
        [] => 0,
        [b'e' | b'E', exponent @ ..] if is_json || scale > 0 || exponent.starts_with(b"-") => {
            str::from_utf8(exponent).ok()?.parse().ok()?
        }
        _ => return None,
    };
    let (whole, scale) =
        (whole.len().saturating_add_signed(exponent.into()), scale.saturating_add_signed(-isize::from(exponent)));
    Some(Values::Numbers { whole, scale, are_bigints: false })
}
