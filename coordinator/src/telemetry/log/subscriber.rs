//! Events as lines. Four are written for each transaction, by the threads that decide: each is put together where the last
//! one was, without an allocation. Nothing is kept of spans, which only libraries open.

use std::{
    cell::RefCell,
    fmt::{self, Write as _},
    io,
    time::{Duration, SystemTime},
};

use ratified_protocol::WallTime;
use serde::Serialize;
use tracing::{
    Event, Metadata, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};

use super::{escape, escape::LogFormat, queue::LineQueue};

/// What is said, as `tracing` calls it among the fields.
const MESSAGE: &str = "message";

/// Writes every event that it is given as a line. What is to be written, a filter before it says.
#[derive(Debug)]
pub(super) struct Logger(pub(super) LineQueue);

/// What a thread writes with; used again for the next line.
#[derive(Debug)]
struct Sheet {
    line: String,
    stamp: Stamp,
}

thread_local! {
    static SHEET: RefCell<Sheet> = const { RefCell::new(Sheet::new()) };
}

impl Subscriber for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let log = |sheet: &mut Sheet| {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            self.0.push(sheet.write(event, self.0.format(), now));
        };
        let is_logged = SHEET.try_with(|sheet| sheet.try_borrow_mut().map(|mut sheet| log(&mut sheet)).is_ok());
        // A value that panics, or logs, while it is written; or a thread at its end.
        if !is_logged.unwrap_or_default() {
            log(&mut Sheet::new());
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

impl Sheet {
    const fn new() -> Self {
        Self { line: String::new(), stamp: Stamp { second: 0, text: String::new() } }
    }

    /// The line of an event that happened this long after the Unix epoch.
    fn write(&mut self, event: &Event<'_>, format: LogFormat, now: Duration) -> &str {
        let Self { line, stamp } = self;
        line.clear();
        let (level, target) = (event.metadata().level().as_str(), event.metadata().target());
        match format {
            LogFormat::Text => {
                stamp.write(now, line);
                line.push_str(if level.len() < 5 { "  " } else { " " });
                for part in [level, " ", target, ":"] {
                    line.push_str(part);
                }
                event.record(&mut Text(line));
            }
            LogFormat::Json => {
                line.push_str("{\"timestamp\":\"");
                stamp.write(now, line);
                for part in ["\",\"level\":\"", level, "\",\"fields\":{"] {
                    line.push_str(part);
                }
                event.record(&mut Json { line, is_first: true });
                line.push_str("},\"target\":");
                json(line, target);
                line.push('}');
            }
        }
        line.push('\n');
        line
    }
}

/// The time of a line, as in `2018-01-31T01:49:59.650001Z`. What is the same within a second is kept.
#[derive(Debug)]
struct Stamp {
    second: u64,
    text: String,
}

impl Stamp {
    /// Up to the point before the parts of a second.
    const KEPT: usize = "2018-01-31T01:49:59.".len();

    fn write(&mut self, now: Duration, line: &mut String) {
        if self.text.is_empty() || self.second != now.as_secs() {
            self.second = now.as_secs();
            self.text = WallTime::from_unix_millis(self.second.saturating_mul(1000)).to_string();
            self.text.truncate(Self::KEPT);
        }
        line.push_str(&self.text);
        let micros = now.subsec_micros();
        line.extend(
            [100_000, 10_000, 1000, 100, 10, 1].iter().filter_map(|unit| char::from_digit(micros / unit % 10, 10)),
        );
        line.push('Z');
    }
}

/// Fields as `name=value`, with a space before each.
struct Text<'a>(&'a mut String);

impl Text<'_> {
    fn begin(&mut self, field: &Field) {
        self.0.push(' ');
        if field.name() != MESSAGE {
            self.0.push_str(field.name());
            self.0.push('=');
        }
    }
}

// Writing to a string does not fail; a value that says it cannot be written has its beginning there.
impl Visit for Text<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.begin(field);
        escape::quote(self.0, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.begin(field);
        let at = self.0.len();
        let _ = write!(self.0, "{value:?}");
        if field.name() != MESSAGE {
            escape::quote_value_at(self.0, at);
        }
    }
}

/// Fields as members of an object.
struct Json<'a> {
    line: &'a mut String,
    is_first: bool,
}

impl Json<'_> {
    fn put(&mut self, field: &Field, value: impl Serialize) {
        if !std::mem::replace(&mut self.is_first, false) {
            self.line.push(',');
        }
        json(self.line, field.name());
        self.line.push(':');
        json(self.line, value);
    }
}

impl Visit for Json<'_> {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format_args!("{value:?}"));
    }
}

/// Appends a text or a number, which can always be written as JSON.
fn json(line: &mut String, value: impl Serialize) {
    let _ = serde_json::to_writer(Pieces(line), &value);
}

/// Takes JSON, which comes in pieces of whole characters.
struct Pieces<'a>(&'a mut String);

impl io::Write for Pieces<'_> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.0.push_str(std::str::from_utf8(piece).map_err(io::Error::other)?);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        sync::{Arc, Mutex},
    };

    use super::*;

    #[derive(Clone, Default)]
    struct Taken(Arc<Mutex<Vec<u8>>>);

    impl Write for Taken {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The lines without their time, which stands behind so many bytes.
    fn logged(format: LogFormat, before: usize) -> Vec<String> {
        let taken = Taken::default();
        let lines = LineQueue::start(taken.clone(), 4096, format).unwrap();
        tracing::subscriber::with_default(Logger(lines.clone()), || {
            let (name, absent, trace) = ("two \"words\"", None::<u64>, Some(tracing::field::display("7f")));
            tracing::info!(target: "t", client = %"orders.0", name, count = 7, is_ok = true, absent, trace, "{}", "begun");
            tracing::error!(target: "t", error = %"two words", path = ?"a\nb", "a \"line\"\nof \u{1b}one");
        });
        lines.flush(Duration::from_secs(60));
        let text = String::from_utf8(taken.0.lock().unwrap().clone()).unwrap();
        let without_time = |line: &str| format!("{}{}", &line[..before], &line[before + 27..]);
        text.lines().map(without_time).collect()
    }

    #[test]
    fn an_event_as_text_is_its_time_level_target_message_and_fields() {
        let expected = [
            r#"  INFO t: begun client=orders.0 name="two \"words\"" count=7 is_ok=true trace=7f"#,
            r#" ERROR t: a "line"\nof \u{1b}one error="two words" path="a\nb""#,
        ];
        assert_eq!(logged(LogFormat::Text, 0), expected);
    }

    #[test]
    fn an_event_as_json_has_its_fields_as_they_were_recorded() {
        let expected = [
            r#"{"timestamp":"","level":"INFO","fields":{"message":"begun","client":"orders.0","name":"two \"words\"","count":7,"is_ok":true,"trace":"7f"},"target":"t"}"#,
            r#"{"timestamp":"","level":"ERROR","fields":{"message":"a \"line\"\nof \u001bone","error":"two words","path":"\"a\\nb\""},"target":"t"}"#,
        ];
        assert_eq!(logged(LogFormat::Json, r#"{"timestamp":""#.len()), expected);
    }

    #[test]
    fn a_line_tells_its_time_to_the_microsecond() {
        let mut stamp = Sheet::new().stamp;
        for (second, micros, expected) in [
            (0, 0, "1970-01-01T00:00:00.000000Z"),
            (1_517_363_399, 650_001, "2018-01-31T01:49:59.650001Z"),
            (1_517_363_399, 999_999, "2018-01-31T01:49:59.999999Z"),
            (1_517_363_400, 10, "2018-01-31T01:50:00.000010Z"),
        ] {
            let mut line = String::new();
            stamp.write(Duration::from_secs(second) + Duration::from_micros(micros), &mut line);
            assert_eq!(line, expected);
        }
    }
}
