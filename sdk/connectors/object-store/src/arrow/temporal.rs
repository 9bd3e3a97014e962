//! Converts text and integers to the values of date, time and timestamp columns. Ambiguous text is rejected.

use std::{ops::Range, sync::LazyLock};

use arrow_schema::{DataType, TimeUnit};
use chrono::{
    NaiveDate, Timelike as _,
    format::{Item, Parsed, StrftimeItems, parse_and_remainder},
};
use ratified_runtime::value::PlainTime;

/// The metadata key of a timestamp field whose unit was not declared. An integer that would be a time in the first
/// years after 1970 is then rejected, because it probably counts a larger unit. The value is the remedy.
pub const UNDECLARED_UNIT: &str = "ratified.undeclared_unit";

/// Times are computed in nanoseconds.
const SECOND: i128 = 1_000_000_000;
pub(super) const DAY: i128 = 86_400 * SECOND;
/// The years 1 to 9999, which SQL engines and Python can read.
const YEARS: Range<i128> = -719_162 * DAY..2_932_897 * DAY;

/// Milliseconds up to the year 5138 are in this range when taken for microseconds.
const NEAR_1970: i128 = 100_000_000 * SECOND;

type Format = LazyLock<Vec<Item<'static>>>;

static DATE: Format = LazyLock::new(|| StrftimeItems::new("%Y-%m-%d").collect());
static MINUTES: Format = LazyLock::new(|| StrftimeItems::new("%H:%M").collect());
static SECONDS: Format = LazyLock::new(|| StrftimeItems::new(":%S%.f").collect());
static OFFSET: Format = LazyLock::new(|| StrftimeItems::new("%#z").collect());

pub(super) const fn nanos_per(unit: TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => SECOND,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Temporal {
    pub(super) kind: Kind,
    /// Nanoseconds per stored unit.
    pub(super) unit: i128,
    unit_name: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Date,
    Time,
    Local,
    Instant,
}

impl Temporal {
    pub(crate) fn of(data_type: &DataType) -> Option<Self> {
        let (kind, unit) = match *data_type {
            DataType::Date32 => return Some(Self { kind: Kind::Date, unit: DAY, unit_name: "days" }),
            DataType::Date64 => (Kind::Date, TimeUnit::Millisecond),
            DataType::Time32(unit) | DataType::Time64(unit) => (Kind::Time, unit),
            DataType::Timestamp(unit, None) => (Kind::Local, unit),
            DataType::Timestamp(unit, Some(_)) => (Kind::Instant, unit),
            _ => return None,
        };
        let unit_name = match unit {
            TimeUnit::Second => "seconds",
            TimeUnit::Millisecond => "milliseconds",
            TimeUnit::Microsecond => "microseconds",
            TimeUnit::Nanosecond => "nanoseconds",
        };
        Some(Self { kind, unit: nanos_per(unit), unit_name })
    }

    /// Validates a number of units. The error is the remedy.
    pub(super) fn count(self, units: i128) -> Result<i64, String> {
        let time = units.saturating_mul(self.unit);
        let (is_valid, rule) = match self.kind {
            Kind::Date => (YEARS.contains(&time) && time % DAY == 0, "1970; use a whole day in the years 1 to 9999"),
            Kind::Time => ((0..DAY).contains(&time), "midnight; use a time from 00:00 and before 24:00"),
            Kind::Local | Kind::Instant if self.unit == 1 => (true, "1970; use a time in the years 1678 to 2261"),
            Kind::Local | Kind::Instant => (YEARS.contains(&time), "1970; use a time in the years 1 to 9999"),
        };
        let valid = i64::try_from(units).ok().filter(|_| is_valid);
        valid.ok_or_else(|| format!("the column counts {} since {rule}", self.unit_name))
    }

    /// Whether this is a timestamp within about three years of 1970. Zero is the same in every unit.
    pub(super) fn is_near_1970(self, units: i64) -> bool {
        matches!(self.kind, Kind::Local | Kind::Instant)
            && (1..NEAR_1970).contains(&(i128::from(units) * self.unit).abs())
    }

    /// Parses ISO 8601 or SQL text, and cuts it to the column's unit. The error is the remedy.
    pub(crate) fn parse(self, text: &str) -> Result<i64, String> {
        if let Some(units) = self.parse_plain(text) {
            return Ok(units);
        }
        let mut text = Text(text.trim());
        let (time, form) = match self.kind {
            Kind::Date => (text.date(), "date, such as 2024-01-31"),
            Kind::Time => (text.time(), "time, such as 13:04:05"),
            Kind::Local => (text.local(), "timestamp without an offset, such as 2024-01-31 13:04:05"),
            Kind::Instant => (text.instant(), "timestamp with Z or an offset, such as 2024-01-31 13:04:05+02:00"),
        };
        let time = time.filter(|_| text.0.is_empty()).ok_or_else(|| format!("use a valid {form}"))?;
        self.count(time.div_euclid(self.unit))
    }

    /// The common spellings, several times faster. An offset could move the first or last day out of range.
    #[inline]
    fn parse_plain(self, text: &str) -> Option<i64> {
        let time = PlainTime::parse(text.as_bytes()).filter(|time| (-719_161..2_932_896).contains(&time.days))?;
        match (self.kind, time.nanos, time.offset, self.unit) {
            (Kind::Date, None, _, DAY) => Some(time.days.into()),
            (Kind::Local, _, None, 1000) | (Kind::Instant, _, Some(_), 1000) => time.micros(),
            (Kind::Local, _, None, 1_000_000) | (Kind::Instant, _, Some(_), 1_000_000) => {
                Some(time.micros()?.div_euclid(1000))
            }
            _ => None,
        }
    }
}

struct Text<'a>(&'a str);

impl Text<'_> {
    fn take(&mut self, format: &Format, parsed: &mut Parsed) -> Option<()> {
        self.0 = parse_and_remainder(parsed, self.0, format.iter()).ok()?;
        Some(())
    }

    fn date(&mut self) -> Option<i128> {
        // chrono would read 24-01-02 as a day in the year 24.
        if !matches!(self.0.as_bytes(), [b'0'..=b'9', _, _, _, b'-', ..]) || self.0.find('-') != Some(4) {
            return None;
        }
        let mut parsed = Parsed::new();
        self.take(&DATE, &mut parsed)?;
        Some(i128::from((parsed.to_naive_date().ok()? - NaiveDate::default()).num_days()) * DAY)
    }

    /// A leap second becomes the next second, as in PostgreSQL.
    fn time(&mut self) -> Option<i128> {
        let mut parsed = Parsed::new();
        self.take(&MINUTES, &mut parsed)?;
        if self.0.starts_with(':') {
            self.take(&SECONDS, &mut parsed)?;
        }
        let time = parsed.to_naive_time().ok()?;
        Some(i128::from(time.num_seconds_from_midnight()) * SECOND + i128::from(time.nanosecond()))
    }

    fn local(&mut self) -> Option<i128> {
        let date = self.date()?;
        if self.0.is_empty() {
            return Some(date);
        }
        self.0 = self.0.strip_prefix(['T', 't', ' '])?;
        Some(date + self.time()?)
    }

    fn instant(&mut self) -> Option<i128> {
        let local = self.local()?;
        if self.0.trim_start().eq_ignore_ascii_case("UTC") {
            self.0 = "";
            return Some(local);
        }
        let sign = if self.0.contains('-') { -1 } else { 1 };
        let mut parsed = Parsed::new();
        self.take(&OFFSET, &mut parsed)?;
        // chrono does not read an offset's seconds, which PostgreSQL prints for times before time zones existed.
        if self.0.starts_with(':') {
            self.take(&SECONDS, &mut parsed)?;
        }
        let offset = parsed.to_fixed_offset().ok()?.local_minus_utc();
        Some(local - (i128::from(offset) + sign * i128::from(parsed.second().unwrap_or(0))) * SECOND)
    }
}
