//! Converts logical types to and from text, which is how `chrono`, `rust_decimal` and `uuid` use serde.

use std::fmt;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, Timelike as _, Utc};
use serde_json::Value;
use uuid::Uuid;

use super::decimal;

const NANOS: i64 = 1_000_000_000;
const UNITS: [(&str, i64); 3] = [("millis", 1000), ("micros", 1_000_000), ("nanos", NANOS)];
const SECONDS_PER_DAY: i64 = 86_400;
const MAX_SCALE: u64 = 1000;
/// What Debezium writes for PostgreSQL's infinite timestamps, in any unit.
const INFINITIES: [(i64, &str); 2] =
    [(9_223_372_036_825_200_000, "infinity"), (-9_223_372_036_832_400_000, "-infinity")];
/// What Debezium 3.7 writes in microseconds.
const MICRO_INFINITIES: [(i64, &str); 2] = [(i64::MAX, "infinity"), (i64::MIN, "-infinity")];
const END_OF_DAY: &str = "24:00:00";

/// Times have their number of units per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    None,
    Date,
    Time(i64),
    Timestamp(i64),
    LocalTimestamp(i64),
    Duration(i64),
    Decimal {
        precision: u32,
        scale: usize,
    },
    Uuid,
    /// Bytes that the reader has as a `string`.
    Text,
}

impl fmt::Display for Logical {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = |count| UNITS.into_iter().find(|(_, own)| *own == count).map_or("", |(name, _)| name);
        match *self {
            Self::None => Ok(()),
            Self::Date => f.write_str("date"),
            Self::Time(count) => write!(f, "time-{}", unit(count)),
            Self::Timestamp(count) => write!(f, "timestamp-{} (with a time zone)", unit(count)),
            Self::LocalTimestamp(count) => write!(f, "local-timestamp-{} (without a time zone)", unit(count)),
            Self::Decimal { precision, scale } => write!(f, "decimal({precision},{scale})"),
            Self::Duration(count) => write!(f, "duration in {}", unit(count)),
            Self::Uuid => f.write_str("uuid"),
            Self::Text => f.write_str("string"),
        }
    }
}

impl Logical {
    /// The specification says to ignore an unknown or invalid annotation.
    pub(super) fn of(kind: &str, attributes: &Value) -> Self {
        let number = |key: &str| attributes.get(key).and_then(Value::as_u64);
        let name = attributes.get("logicalType").and_then(Value::as_str).unwrap_or_default();
        let (base, unit) = name.rsplit_once('-').unwrap_or((name, ""));
        let per_second = UNITS.into_iter().find(|(name, _)| *name == unit).map(|(_, count)| count);
        match (kind, base, per_second, number("precision"), number("scale").unwrap_or(0)) {
            ("int", "date", ..) => Self::Date,
            ("int" | "long", "time", Some(count), ..) => Self::Time(count),
            ("long", "timestamp", Some(count), ..) => Self::Timestamp(count),
            ("long", "local-timestamp", Some(count), ..) => Self::LocalTimestamp(count),
            ("fixed", "uuid", ..) if number("size") == Some(16) => Self::Uuid,
            ("bytes" | "fixed", "decimal", _, Some(precision), scale) if scale <= precision.min(MAX_SCALE) => {
                Self::Decimal { precision: precision.try_into().unwrap_or(u32::MAX), scale: scale as usize }
            }
            _ => Self::None,
        }
    }

    /// The type of an integer that Kafka Connect or Debezium has given this name.
    pub(super) fn of_connect(name: &str) -> Self {
        if let Some(name) = name.strip_prefix("org.apache.kafka.connect.data.") {
            return match name {
                "Date" => Self::Date,
                "Time" => Self::Time(1000),
                "Timestamp" => Self::Timestamp(1000),
                _ => Self::None,
            };
        }
        let name = name.strip_prefix("io.debezium.time.").unwrap_or_default();
        let with_unit = |(prefix, count)| Some((name.strip_prefix(prefix)?, count));
        match [("Micro", 1_000_000), ("Nano", NANOS)].into_iter().find_map(with_unit).unwrap_or((name, 1000)) {
            ("Date", _) => Self::Date,
            ("Time", count) => Self::Time(count),
            ("Timestamp", count) => Self::LocalTimestamp(count),
            ("Duration", count) => Self::Duration(count),
            _ => Self::None,
        }
    }

    /// The units per second of this type and of another, if both count from the same origin.
    pub(super) fn units_beside(self, other: Self) -> Option<(i64, i64)> {
        match (self, other) {
            (Self::Time(own), Self::Time(other))
            | (Self::Duration(own), Self::Duration(other))
            | (
                Self::Timestamp(own) | Self::LocalTimestamp(own),
                Self::Timestamp(other) | Self::LocalTimestamp(other),
            ) => Some((own, other)),
            _ => None,
        }
    }

    /// `None` if the number is out of range.
    pub(super) fn format_number(self, value: i64) -> Option<String> {
        let instant = |count: i64| {
            let nanos = value.rem_euclid(count) * (NANOS / count);
            DateTime::from_timestamp(value.div_euclid(count), nanos.try_into().ok()?)
        };
        let mut infinities = INFINITIES.into_iter().chain(MICRO_INFINITIES);
        if let Some((_, text)) = infinities.find(|(number, _)| *number == value && self.can_be_infinite()) {
            return Some(text.to_owned());
        }
        Some(match self {
            Self::Duration(count) => format_duration(value, count),
            Self::Time(count) if value == count * SECONDS_PER_DAY => END_OF_DAY.to_owned(),
            Self::Date => DateTime::from_timestamp(value.checked_mul(SECONDS_PER_DAY)?, 0)?.date_naive().to_string(),
            Self::Time(count) if (0..count * SECONDS_PER_DAY).contains(&value) => instant(count)?.time().to_string(),
            Self::Timestamp(count) => instant(count)?.to_rfc3339_opts(SecondsFormat::AutoSi, true),
            Self::LocalTimestamp(count) => format!("{:?}", instant(count)?.naive_utc()),
            _ => return None,
        })
    }

    const fn can_be_infinite(self) -> bool {
        matches!(self, Self::LocalTimestamp(1000 | 1_000_000))
    }

    /// `None` if the text is invalid. A time is cut to this type's precision.
    pub(super) fn parse_number(self, text: &str) -> Option<i64> {
        let parts = |time: NaiveDateTime| (time.and_utc().timestamp(), time.nanosecond());
        if let Some((number, _)) = INFINITIES.into_iter().find(|(_, name)| *name == text && self.can_be_infinite()) {
            return Some(number);
        }
        let (count, (seconds, nanos)) = match self {
            Self::Duration(count) => return parse_duration(text, count),
            Self::Time(count) if text == END_OF_DAY => return Some(count * SECONDS_PER_DAY),
            Self::Date => return Some(parts(text.parse::<NaiveDate>().ok()?.into()).0 / SECONDS_PER_DAY),
            Self::Time(count) => {
                (count, parts(DateTime::UNIX_EPOCH.date_naive().and_time(text.parse::<NaiveTime>().ok()?)))
            }
            Self::Timestamp(count) => (count, parts(text.parse::<DateTime<Utc>>().ok()?.naive_utc())),
            Self::LocalTimestamp(count) => (count, parts(text.parse().ok()?)),
            _ => return None,
        };
        let nanos = i64::from(nanos);
        let step = NANOS / count;
        (i128::from(seconds) * i128::from(count) + i128::from(nanos / step)).try_into().ok()
    }

    /// `None` for a decimal without bytes, or with too many.
    pub(super) fn format_bytes(self, bytes: &[u8]) -> Option<String> {
        let Self::Decimal { scale, .. } = self else { return Some(Uuid::from_slice(bytes).ok()?.to_string()) };
        decimal::format(bytes, scale as i64)
    }

    /// `None` if the text is invalid, too long or would be rounded. A `fixed` has a `size`.
    pub(super) fn parse_bytes(self, text: &str, size: Option<usize>) -> Option<Vec<u8>> {
        let Self::Decimal { precision, scale } = self else { return Some(Uuid::parse_str(text).ok()?.into()) };
        decimal::parse(text, precision, scale, size)
    }
}

/// ISO 8601 with a sign on each part, as Java prints it and PostgreSQL parses it.
fn format_duration(value: i64, per_second: i64) -> String {
    let sign = if value < 0 { "-" } else { "" };
    let seconds = (value / per_second).unsigned_abs();
    let nanos = (value % per_second).abs() * (NANOS / per_second);
    let fraction = format!(".{nanos:09}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!("PT{sign}{}H{sign}{}M{sign}{}{fraction}S", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

fn parse_duration(text: &str, per_second: i64) -> Option<i64> {
    let mut nanos = 0_i128;
    for part in text.strip_prefix("PT").filter(|parts| !parts.is_empty())?.split_inclusive(['H', 'M', 'S']) {
        let with_unit = |(letter, seconds)| Some((part.strip_suffix(letter)?, seconds));
        let (number, seconds) = [('H', 3600), ('M', 60), ('S', 1)].into_iter().find_map(with_unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let amount: i128 = format!("{whole}{fraction:0<9.9}").parse().ok()?;
        nanos = nanos.checked_add(amount.checked_mul(seconds)?)?;
    }
    (nanos / i128::from(NANOS / per_second)).try_into().ok()
}
