//! Hive partition paths.

use std::fmt::{self, Display, Write as _};

use ratified_protocol::beginning;

use crate::error::SinkError;

/// The directory value that readers take for null.
const NULL: &str = "__HIVE_DEFAULT_PARTITION__";
/// The longest file name on common file systems.
const MAX_SEGMENT_BYTES: usize = 255;
/// Keeps object keys within the 1,024 bytes that S3 allows.
const MAX_PATH_BYTES: usize = 512;
const MAX_KEY_BYTES: usize = 128;

/// The Hive partition of a record, such as `day=2024-03-04/country=DE`. The default has no levels.
///
/// Values are percent-encoded, so that no value can leave the output directory.
///
/// ```
/// # use ratified::author::Partition;
/// let partition = Partition::new("year", 2024).and("page", "../a b");
/// assert_eq!(partition.path().unwrap(), "year=2024/page=..%2Fa%20b");
/// ```
#[derive(Debug, Clone, Default)]
pub struct Partition {
    path: String,
    error: Option<SinkError>,
}

impl Partition {
    /// A partition with one level. A key has letters, digits, `_` and `-`, and starts with a letter.
    pub fn new(key: &str, value: impl Display) -> Self {
        Self::default().and(key, value)
    }

    /// Adds a level.
    #[must_use]
    pub fn and(mut self, key: &str, value: impl Display) -> Self {
        let start = self.push_key(key);
        if write!(Escaped(&mut self.path), "{value}").is_err() {
            self.error.get_or_insert(SinkError::invalid_record(format!("cannot format partition value {key}")));
        }
        let value = self.path.get(start..).unwrap_or_default();
        if value == NULL {
            let why = format!("partition value {key}={NULL} would be read as null; change it, or use and_null");
            self.error.get_or_insert(SinkError::invalid_record(why));
        } else if value.eq_ignore_ascii_case("null") {
            // DuckDB reads the unescaped word as null.
            let initial = if value.starts_with('N') { "%4E" } else { "%6E" };
            self.path.replace_range(start..=start, initial);
        }
        self
    }

    /// Adds a level whose value is null.
    #[must_use]
    pub fn and_null(mut self, key: &str) -> Self {
        self.push_key(key);
        self.path.push_str(NULL);
        self
    }

    /// Adds a level whose value may be null.
    #[must_use]
    pub fn and_optional(self, key: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.and(key, value),
            None => self.and_null(key),
        }
    }

    /// The relative path, without a trailing slash.
    ///
    /// # Errors
    /// An invalid key is an error of the sink. A level above 255 bytes or a path above 512 is an error of the record.
    pub fn path(&self) -> Result<&str, SinkError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if self.path.len() > MAX_SEGMENT_BYTES && !Self::is_path(&self.path) {
            return Err(SinkError::invalid_record(format!(
                "partition {}... exceeds {MAX_SEGMENT_BYTES} bytes per level or {MAX_PATH_BYTES} in total; shorten the \
                 value",
                beginning(&self.path, 80)
            )));
        }
        Ok(&self.path)
    }

    /// Whether a text has the form of a non-empty [`path`](Self::path).
    pub fn is_path(text: &str) -> bool {
        let is_level = |(key, value): (&str, &str)| is_key(key) && value.chars().all(|c| c == '%' || is_plain(c));
        text.len() <= MAX_PATH_BYTES
            && text
                .split('/')
                .all(|level| level.len() <= MAX_SEGMENT_BYTES && level.split_once('=').is_some_and(is_level))
    }

    /// Returns the offset of the value.
    fn push_key(&mut self, key: &str) -> usize {
        if !is_key(key) {
            self.error = Some(SinkError::unusable(format!(
                "invalid partition key {key:?}; use up to {MAX_KEY_BYTES} letters, digits, _ and -, and start with a \
                 letter"
            )));
        }
        self.path.reserve(key.len() + 16);
        self.path.extend([if self.path.is_empty() { "" } else { "/" }, key, "="]);
        self.path.len()
    }
}

/// Readers skip directories that start with `_` or a dot.
fn is_key(key: &str) -> bool {
    key.len() <= MAX_KEY_BYTES
        && key.starts_with(char::is_alphabetic)
        && key.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'))
}

/// Hive leaves non-ASCII text unescaped. XML, in which S3 lists keys, cannot hold U+FFFE and U+FFFF.
fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric()
        || matches!(c, '.' | '_' | '-')
        || !(c.is_ascii() || c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

struct Escaped<'a>(&'a mut String);

impl fmt::Write for Escaped<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars().take(MAX_PATH_BYTES) {
            if is_plain(c) {
                self.0.push(c);
            } else {
                c.encode_utf8(&mut [0; 4]).bytes().try_for_each(|byte| write!(self.0, "%{byte:02X}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorScope;

    #[test]
    fn every_value_stays_within_one_level() {
        for (value, escaped) in [
            ("../../etc", "..%2F..%2Fetc"),
            ("a=b\\c:%2F", "a%3Db%5Cc%3A%252F"),
            ("\0\n\u{85}", "%00%0A%C2%85"),
            ("Zürich", "Zürich"),
            ("NULL", "%4EULL"),
            ("", ""),
        ] {
            let path = format!("k={escaped}");
            assert_eq!(Partition::new("k", value).path().unwrap(), path);
            assert!(Partition::is_path(&path));
        }
        assert!(["", "..", "k=v/..", "/k=v", "k=v/", "_k=v"].iter().all(|text| !Partition::is_path(text)));
    }

    #[test]
    fn a_bad_value_concerns_the_record_and_a_bad_key_the_sink() {
        let scope = |partition: Partition| partition.path().err().map(|error| error.scope());
        let long = "x".repeat(253);
        assert_eq!(scope(Partition::new("k", &long).and("l", &long)), None);
        assert_eq!(scope(Partition::new("k", &long).and("l", &long).and("m", 1)), Some(ErrorScope::Record));
        assert_eq!(scope(Partition::new("kk", &long)), Some(ErrorScope::Record));
        assert_eq!(scope(Partition::new("k", NULL)), Some(ErrorScope::Record));
        assert_eq!(scope(Partition::new("../k", 1)), Some(ErrorScope::Sink));
    }
}
