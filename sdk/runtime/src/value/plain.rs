//! Fast parsers for the most common spellings of times and decimals. Callers leave any other text to a general parser.

/// A date as `2024-01-31`, optionally with a time as in `T13:04:05.678` and then `Z` or an offset as in `+02:00`. A
/// space may replace the `T`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlainTime {
    /// Days since 1970, in the years 1 to 9999.
    pub days: i32,
    /// Nanoseconds since midnight.
    pub nanos: Option<i64>,
    /// Seconds east of UTC, less than 16 hours.
    pub offset: Option<i32>,
}

impl PlainTime {
    /// `None` for any other text, for a day that does not exist and for a leap second.
    #[inline]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (&[y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1], rest) = text.split_first_chunk()? else { return None };
        let days = days(two_digits(y0, y1)? * 100 + two_digits(y2, y3)?, two_digits(m0, m1)?, two_digits(d0, d1)?)?;
        if rest.is_empty() {
            return Some(Self { days, nanos: None, offset: None });
        }
        let (&[b'T' | b' ', h0, h1, b':', m0, m1, b':', s0, s1], mut rest) = rest.split_first_chunk()? else {
            return None;
        };
        let seconds = below(24, h0, h1)? * 3600 + below(60, m0, m1)? * 60 + below(60, s0, s1)?;
        let mut nanos = i64::from(seconds) * 1_000_000_000;
        if let [b'.', after @ ..] = rest {
            let digits;
            (digits, rest) = after.split_at(after.iter().take_while(|byte| byte.is_ascii_digit()).count());
            let missing = 9_u32.checked_sub(digits.len().try_into().ok()?).filter(|missing| *missing < 9)?;
            nanos += digits.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0')) * 10_i64.pow(missing);
        }
        let offset = match *rest {
            [] => None,
            [b'Z'] => Some(0),
            [sign @ (b'+' | b'-'), h0, h1, b':', m0, m1] => {
                let seconds = below(16, h0, h1)? * 3600 + below(60, m0, m1)? * 60;
                Some(if sign == b'-' { -seconds } else { seconds })
            }
            _ => return None,
        };
        Some(Self { days, nanos: Some(nanos), offset })
    }

    /// Microseconds since 1970, in UTC if there is an offset. `None` if that would drop digits.
    #[inline]
    pub fn micros(self) -> Option<i64> {
        let seconds = i64::from(self.days) * 86_400 - i64::from(self.offset.unwrap_or(0));
        let nanos = self.nanos.unwrap_or(0);
        (nanos % 1000 == 0).then_some(seconds * 1_000_000 + nanos / 1000)
    }
}

#[inline]
fn two_digits(tens: u8, ones: u8) -> Option<i32> {
    (tens.is_ascii_digit() && ones.is_ascii_digit()).then(|| i32::from(tens - b'0') * 10 + i32::from(ones - b'0'))
}

#[inline]
fn below(limit: i32, tens: u8, ones: u8) -> Option<i32> {
    two_digits(tens, ones).filter(|number| *number < limit)
}

#[inline]
fn days(year: i32, month: i32, day: i32) -> Option<i32> {
    let length = match month {
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    // In a year that starts in March, the leap day comes last. This is Hinnant's `days_from_civil`, shifted to 1970.
    let (years, months) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = years * 365 + years / 4 - years / 100 + years / 400 + (153 * months + 2) / 5 + day - 719_469;
    (year > 0 && (1..=length).contains(&day)).then_some(days)
}

/// A number as `-1234.50`, with up to 18 digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlainDecimal {
    /// The digits without the point.
    pub units: i64,
    /// The number of digits after the point.
    pub scale: u32,
}

impl PlainDecimal {
    /// `None` for any other text, such as `+1`, `.5`, `1.` or `1e3`.
    #[inline]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
        let mut units = 0_i64;
        let mut scale = 0;
        for (index, byte) in digits.iter().enumerate() {
            match byte {
                b'0'..=b'9' => units = units.wrapping_mul(10).wrapping_add(i64::from(byte - b'0')),
                b'.' if scale == 0 && index > 0 && index + 1 < digits.len() => scale = digits.len() - index - 1,
                _ => return None,
            }
        }
        (1..=18)
            .contains(&(digits.len() - usize::from(scale > 0)))
            .then(|| Self { units: sign * units, scale: scale as u32 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_valid_date_is_the_day_after_the_previous_one() {
        let years = (1..=4).chain(1896..=2004).chain(9996..=9999);
        let dates = years.flat_map(|year| (0..=13).flat_map(move |month| (0..=32).map(move |day| (year, month, day))));
        let parse = |(year, month, day)| PlainTime::parse(format!("{year:04}-{month:02}-{day:02}").as_bytes());
        let found: Vec<_> = dates.filter_map(parse).map(|time| time.days).collect();
        let expected = (-719_162..-717_701).chain(-27_028..12_784).chain(2_931_436..2_932_897);
        assert_eq!(found, expected.collect::<Vec<_>>());
    }

    #[test]
    fn only_plain_times_are_parsed() {
        let micros = |text: &str| PlainTime::parse(text.as_bytes())?.micros();
        assert_eq!(micros("1970-01-02 00:00:01.5+01:30"), Some(81_001_500_000));
        assert_eq!(micros("1969-12-31T23:59:59.999999000Z"), Some(-1));
        assert_eq!(micros("0000-01-01"), None);
        for time in
            ["24:00:00", "00:60:00", "23:59:60", "10:00", "10:00:00.", "10:00:00.0000001", "10:00:00+02", "10:00:00z"]
        {
            assert_eq!(micros(&format!("2024-01-01T{time}")), None, "{time}");
        }
    }

    #[test]
    fn only_plain_decimals_are_parsed() {
        let parse = |text: &str| PlainDecimal::parse(text.as_bytes()).map(|number| (number.units, number.scale));
        assert_eq!(
            ["-012.50", "99999999999999999.9"].map(parse),
            [Some((-1250, 2)), Some((999_999_999_999_999_999, 1))]
        );
        assert_eq!(["", "-", "+1", ".5", "1.", "1.2.3", "1e3", " 1", "9999999999999999999"].map(parse), [None; 9]);
    }
}
