//! Converts text and integers to the values of date, time and timestamp columns. Ambiguous text is rejected.

use std::ops::{Range, RangeInclusive};

use arrow_schema::{DataType, TimeUnit};

/// Times are computed in nanoseconds.
const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
/// The years 1 to 9999, which SQL engines and Python can read.
const YEARS: Range<i128> = -719_162 * DAY..2_932_897 * DAY;

/// The type of a date, time or timestamp column.
#[derive(Clone, Copy)]
pub(super) struct Temporal {
    kind: Kind,
    /// Nanoseconds per stored unit.
    unit: i128,
    unit_name: &'static str,
}

#[derive(Clone, Copy)]
enum Kind {
    Date,
    Time,
    Local,
    Instant,
}

impl Temporal {
    pub(super) fn of(data_type: &DataType) -> Option<Self> {
        let (kind, unit) = match *data_type {
            DataType::Date32 => return Some(Self { kind: Kind::Date, unit: DAY, unit_name: "days" }),
            DataType::Date64 => (Kind::Date, TimeUnit::Millisecond),
            DataType::Time32(unit) | DataType::Time64(unit) => (Kind::Time, unit),
            DataType::Timestamp(unit, None) => (Kind::Local, unit),
            DataType::Timestamp(unit, Some(_)) => (Kind::Instant, unit),
            _ => return None,
        };
        let (unit, unit_name) = match unit {
            TimeUnit::Second => (SECOND, "seconds"),
            TimeUnit::Millisecond => (1_000_000, "milliseconds"),
            TimeUnit::Microsecond => (1_000, "microseconds"),
            TimeUnit::Nanosecond => (1, "nanoseconds"),
        };
        Some(Self { kind, unit, unit_name })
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

    /// Parses ISO 8601 or SQL text. The error is the remedy.
    pub(super) fn parse(self, text: &str) -> Result<i64, String> {
        let mut text = Text(text.trim().as_bytes());
        let (time, form) = match self.kind {
            Kind::Date => (text.date(), "date, such as 2024-01-31"),
            Kind::Time => (text.time(), "time, such as 13:04:05"),
            Kind::Local => (text.local(), "timestamp without an offset, such as 2024-01-31 13:04:05"),
            Kind::Instant => (text.instant(), "timestamp with Z or an offset, such as 2024-01-31 13:04:05+02:00"),
        };
        let time = time.filter(|_| text.0.is_empty()).ok_or_else(|| format!("use a valid {form}"))?;
        if time % self.unit != 0 {
            return Err(format!("round the value to {}", self.unit_name));
        }
        self.count(time / self.unit)
    }
}

/// The input that remains to be parsed.
struct Text<'a>(&'a [u8]);

impl Text<'_> {
    /// Consumes the next byte if it is one of these.
    fn take(&mut self, any_of: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| any_of.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    fn number(&mut self, width: RangeInclusive<usize>, valid: RangeInclusive<i32>) -> Option<i32> {
        let length = self.0.iter().take(*width.end()).take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        let value = digits.iter().fold(0, |value, digit| value * 10 + i32::from(digit - b'0'));
        (width.contains(&length) && valid.contains(&value)).then_some(value)
    }

    fn date(&mut self) -> Option<i128> {
        let year = self.number(4..=4, 1..=9999)?;
        self.take(b"-")?;
        let month = self.number(1..=2, 1..=12)?;
        self.take(b"-")?;
        let first = first_day(year, month);
        let day = self.number(1..=2, 1..=first_day(year, month + 1) - first)?;
        Some(i128::from(first + day - 1) * DAY)
    }

    fn time(&mut self) -> Option<i128> {
        let hour = self.number(1..=2, 0..=23)?;
        self.take(b":")?;
        let mut time = i128::from(hour * 60 + self.number(2..=2, 0..=59)?) * 60 * SECOND;
        if self.take(b":").is_some() {
            // A leap second becomes the next second, as in PostgreSQL.
            time += i128::from(self.number(2..=2, 0..=60)?) * SECOND;
            if self.take(b".").is_some() {
                time += self.fraction()?;
            }
        }
        Some(time)
    }

    fn fraction(&mut self) -> Option<i128> {
        let before = self.0.len();
        let value = self.number(1..=9, 0..=i32::MAX)?;
        let nanoseconds = (before - self.0.len()..9).fold(value, |value, _| value * 10);
        while self.take(b"0").is_some() {}
        Some(nanoseconds.into())
    }

    fn local(&mut self) -> Option<i128> {
        let date = self.date()?;
        if self.0.is_empty() {
            return Some(date);
        }
        self.take(b"Tt ")?;
        Some(date + self.time()?)
    }

    fn instant(&mut self) -> Option<i128> {
        let local = self.local()?;
        self.take(b" ");
        if self.0.eq_ignore_ascii_case(b"Z") || self.0.eq_ignore_ascii_case(b"UTC") {
            self.0 = &[];
            return Some(local);
        }
        let sign = if self.take(b"+-")? == b'+' { 1 } else { -1 };
        let mut offset = self.number(2..=2, 0..=23)? * 3600;
        for seconds in [60, 1] {
            if !self.0.is_empty() {
                self.take(b":");
                offset += self.number(2..=2, 0..=59)? * seconds;
            }
        }
        Some(local - i128::from(sign * offset) * SECOND)
    }
}

/// The days from 1970 to the start of a month. Month 13 is the next January.
fn first_day(year: i32, month: i32) -> i32 {
    // Counting from March puts the leap day at the end of the year.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 - 719_468
}
