//! Column types, and the rules that choose and widen them without changing a value.

use std::{fmt, str::FromStr};

use ratified::object_store::arrow::schema::{DataType, TimeUnit};
use serde::{Deserialize, Serialize};

use super::values::Values;

const MAX_DIGITS: usize = 38;
/// A decimal with this many digits is stored in eight bytes.
pub(super) const SHORT_DIGITS: usize = 18;
const BIGINT_DIGITS: usize = 19;
/// Extra digits for a new or widened decimal, because later values may be larger.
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
            let precision = precision.parse().ok()?;
            let scale = scale.parse().ok()?;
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
    /// Returns the type for a new column with these values.
    pub(super) fn of(values: Values) -> Self {
        match values {
            Values::Numbers(numbers) if numbers.are_bigints => Self::Bigint,
            Values::Numbers(numbers) => match usize::from(numbers.whole) + usize::from(numbers.scale) {
                digits if digits + SPARE_DIGITS <= SHORT_DIGITS => Self::Decimal(SHORT_DIGITS as u8, numbers.scale),
                // The digits that are left over let the scale grow later.
                digits @ ..=MAX_DIGITS => Self::Decimal((digits + SPARE_DIGITS).min(MAX_DIGITS) as u8, numbers.scale),
                _ => Self::Text,
            },
            Values::Null => Self::Text,
            Values::Other(kind) => kind,
        }
    }

    /// The inverse of [`data_type`](Self::data_type).
    pub(super) fn of_data_type(kind: &DataType) -> Option<Self> {
        use ColumnType::{Bigint, Boolean, Date, Double, Integer, Text, Timestamp, Timestamptz};

        if let DataType::Decimal128(precision, scale) = *kind {
            return Some(Self::Decimal(precision, scale.try_into().ok()?));
        }
        [Text, Boolean, Integer, Bigint, Double, Date, Timestamp, Timestamptz]
            .into_iter()
            .find(|own| own.data_type() == *kind)
    }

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

    /// Returns the number of digits before and after the point, for an integer or decimal type.
    const fn digits(self) -> Option<(usize, usize)> {
        match self {
            Self::Integer => Some((10, 0)),
            Self::Bigint => Some((BIGINT_DIGITS, 0)),
            Self::Decimal(precision, scale) => Some((precision.saturating_sub(scale) as usize, scale as usize)),
            _ => None,
        }
    }

    pub(super) fn is_numeric(self) -> bool {
        self == Self::Double || self.digits().is_some()
    }

    pub(super) fn scale(self) -> Option<usize> {
        self.digits().map(|(_, scale)| scale)
    }

    /// Returns this type, widened if necessary to hold `value`. Returns `None` if the value is of another kind, or
    /// would leave too few digits before the point.
    #[inline]
    pub(super) fn widened(self, value: Values) -> Option<Self> {
        let number = match (self, value) {
            (Self::Text, _) | (_, Values::Null) => return Some(self),
            (_, Values::Other(kind)) => return (kind == self).then_some(self),
            (Self::Bigint, Values::Numbers(number)) if number.fit_bigint => return Some(self),
            (_, Values::Numbers(number)) => number,
        };
        let (whole, scale) = self.digits()?;
        let needed = usize::from(number.whole);
        let places = scale.max(number.places.into());
        if self != Self::Bigint && needed <= whole && places == scale {
            return Some(self);
        }
        let wanted = if needed > whole { needed + SPARE_DIGITS } else { whole };
        // The longest integer part and the longest fraction must fit one type. Otherwise a reader that combines old and
        // new files would round.
        let fits = needed.max(whole) + places <= MAX_DIGITS;
        fits.then(|| Self::Decimal((wanted + places).min(MAX_DIGITS) as u8, places as u8))
    }

    /// Returns whether a column may change to `other`, so that a reader can combine old and new files without rounding.
    pub(super) fn may_become(self, other: Self) -> bool {
        match (self, other) {
            (Self::Integer, Self::Bigint) => true,
            (_, Self::Decimal(..)) => self.scale().is_some_and(|scale| Some(scale) <= other.scale()),
            _ => self == other,
        }
    }
}
