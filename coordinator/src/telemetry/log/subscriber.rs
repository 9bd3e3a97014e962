//! The `tracing` subscriber, which formats each event as one line of text or JSON and queues it for stderr.
//!
//! This is a hot path: the threads that run the state machine log four lines per transaction. Every thread therefore
//! reuses one buffer, so that formatting does not allocate. Spans are ignored, because only libraries open them.
//!
//! The formatters of `tracing-subscriber` (0.3) are not used. Its text format escapes terminal codes only in messages
//! and errors, and writes a `Display` field as it is. A caller's text could thus end the line or forge a field.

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

const MESSAGE_FIELD: &str = "message";

/// A subscriber that queues one line for every event. Filtering is left to a layer in front of it.
#[derive(Debug)]
pub(super) struct Logger(pub(super) LineQueue);

/// Formats the lines of one thread, and reuses its buffers for each.
#[derive(Debug)]
struct LineFormatter {
    line: String,
    timestamp: TimestampFormatter,
}

thread_local! {
    static FORMATTER: RefCell<LineFormatter> = const { RefCell::new(LineFormatter::new()) };
}

impl Subscriber for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // Spans are not tracked, so they can all share an id.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let log = |formatter: &mut LineFormatter| {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            self.0.push(formatter.format(event, self.0.format(), now));
        };
        let is_logged = FORMATTER.try_with(|cell| {
            let Ok(mut formatter) = cell.try_borrow_mut() else { return false };
            log(&mut formatter);
            true
        });
        // The thread's formatter is in use if a field's value logs or panics while it is being formatted. It is gone if
        // the thread is exiting. In both cases, use a temporary one.
        if !is_logged.unwrap_or_default() {
            log(&mut LineFormatter::new());
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

impl LineFormatter {
    const fn new() -> Self {
        Self { line: String::new(), timestamp: TimestampFormatter { second: 0, prefix: String::new() } }
    }

    /// Returns the line for `event`, including its newline. `now` is the time since the Unix epoch.
    fn format(&mut self, event: &Event<'_>, format: LogFormat, now: Duration) -> &str {
        let Self { line, timestamp } = self;
        line.clear();
        let level = event.metadata().level().as_str();
        let target = event.metadata().target();
        match format {
            LogFormat::Text => {
                timestamp.write(now, line);
                // Right-align the level, which has four or five letters.
                line.push_str(if level.len() < 5 { "  " } else { " " });
                for part in [level, " ", target, ":"] {
                    line.push_str(part);
                }
                event.record(&mut TextVisitor(line));
            }
            LogFormat::Json => {
                line.push_str("{\"timestamp\":\"");
                timestamp.write(now, line);
                for part in ["\",\"level\":\"", level, "\",\"fields\":{"] {
                    line.push_str(part);
                }
                event.record(&mut JsonVisitor { line, is_first: true });
                line.push_str("},\"target\":");
                append_json(line, target);
                line.push('}');
            }
        }
        line.push('\n');
        line
    }
}

/// Formats timestamps such as `2018-01-31T01:49:59.650001Z`, and caches the part that is constant within a second.
#[derive(Debug)]
struct TimestampFormatter {
    /// The Unix time that `prefix` was formatted for.
    second: u64,
    /// The timestamp up to and including the decimal point; empty before the first use.
    prefix: String,
}

impl TimestampFormatter {
    const PREFIX_LEN: usize = "2018-01-31T01:49:59.".len();

    /// Appends the timestamp for `now`, the time since the Unix epoch, to `line`.
    fn write(&mut self, now: Duration, line: &mut String) {
        if self.prefix.is_empty() || self.second != now.as_secs() {
            self.second = now.as_secs();
            self.prefix = WallTime::from_unix_millis(self.second.saturating_mul(1000)).to_string();
            self.prefix.truncate(Self::PREFIX_LEN);
        }
        line.push_str(&self.prefix);
        // Append the microseconds as six digits.
        let micros = now.subsec_micros();
        line.extend(
            [100_000, 10_000, 1000, 100, 10, 1].iter().filter_map(|unit| char::from_digit(micros / unit % 10, 10)),
        );
        line.push('Z');
    }
}

/// Appends an event's fields as `name=value`, with a space before each. The message has no `name=`.
struct TextVisitor<'a>(&'a mut String);

impl TextVisitor<'_> {
    fn begin_field(&mut self, field: &Field) {
        self.0.push(' ');
        if field.name() != MESSAGE_FIELD {
            self.0.push_str(field.name());
            self.0.push('=');
        }
    }
}

impl Visit for TextVisitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.begin_field(field);
        escape::quote(self.0, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.begin_field(field);
        let value_start = self.0.len();
        // Writing to a string cannot fail. If the value's `Debug` fails, its partial output stays in the line.
        let _ = write!(self.0, "{value:?}");
        if field.name() != MESSAGE_FIELD {
            escape::quote_value_at(self.0, value_start);
        }
    }
}

/// Appends an event's fields as the members of a JSON object, without the braces.
struct JsonVisitor<'a> {
    line: &'a mut String,
    is_first: bool,
}

impl JsonVisitor<'_> {
    fn append_member(&mut self, field: &Field, value: impl Serialize) {
        if !self.is_first {
            self.line.push(',');
        }
        self.is_first = false;
        append_json(self.line, field.name());
        self.line.push(':');
        append_json(self.line, value);
    }
}

impl Visit for JsonVisitor<'_> {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.append_member(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.append_member(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.append_member(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.append_member(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.append_member(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.append_member(field, format_args!("{value:?}"));
    }
}

/// Appends a string, number or boolean as JSON. The result is ignored, because these can always be serialized.
fn append_json(line: &mut String, value: impl Serialize) {
    let _ = serde_json::to_writer(StringWriter(line), &value);
}

/// Lets `serde_json` write to a `String`. This works because it never splits a character between two writes.
struct StringWriter<'a>(&'a mut String);

impl io::Write for StringWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push_str(std::str::from_utf8(bytes).map_err(io::Error::other)?);
        Ok(bytes.len())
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
    struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logs two events, and returns their lines without the 27-byte timestamp that starts at `time_offset`.
    fn logged_lines(format: LogFormat, time_offset: usize) -> Vec<String> {
        let output = CapturedOutput::default();
        let queue = LineQueue::start(output.clone(), 4096, format).unwrap();
        tracing::subscriber::with_default(Logger(queue.clone()), || {
            let name = "two \"words\"";
            let absent = None::<u64>;
            let trace = Some(tracing::field::display("7f"));
            tracing::info!(target: "t", client = %"orders.0", name, count = 7, is_ok = true, absent, trace,
                "{}", "begun");
            tracing::error!(target: "t", error = %"two words", path = ?"a\nb", "a \"line\"\nof \u{1b}one");
        });
        queue.flush(Duration::from_secs(60));
        let text = String::from_utf8(output.0.lock().unwrap().clone()).unwrap();
        let without_time = |line: &str| format!("{}{}", &line[..time_offset], &line[time_offset + 27..]);
        text.lines().map(without_time).collect()
    }

    #[test]
    fn text_line_has_the_time_level_target_message_and_fields() {
        let expected = [
            r#"  INFO t: begun client=orders.0 name="two \"words\"" count=7 is_ok=true trace=7f"#,
            r#" ERROR t: a "line"\nof \u{1b}one error="two words" path="a\nb""#,
        ];
        assert_eq!(logged_lines(LogFormat::Text, 0), expected);
    }

    #[test]
    fn json_line_keeps_the_types_of_its_fields() {
        let expected = [
            concat!(
                r#"{"timestamp":"","level":"INFO","fields":{"message":"begun","client":"orders.0","#,
                r#""name":"two \"words\"","count":7,"is_ok":true,"trace":"7f"},"target":"t"}"#,
            ),
            concat!(
                r#"{"timestamp":"","level":"ERROR","fields":{"message":"a \"line\"\nof \u001bone","#,
                r#""error":"two words","path":"\"a\\nb\""},"target":"t"}"#,
            ),
        ];
        assert_eq!(logged_lines(LogFormat::Json, r#"{"timestamp":""#.len()), expected);
    }

    #[test]
    fn timestamp_has_microsecond_precision() {
        let mut timestamp = LineFormatter::new().timestamp;
        for (second, micros, expected) in [
            (0, 0, "1970-01-01T00:00:00.000000Z"),
            (1_517_363_399, 650_001, "2018-01-31T01:49:59.650001Z"),
            (1_517_363_399, 999_999, "2018-01-31T01:49:59.999999Z"),
            (1_517_363_400, 10, "2018-01-31T01:50:00.000010Z"),
        ] {
            let mut line = String::new();
            timestamp.write(Duration::from_secs(second) + Duration::from_micros(micros), &mut line);
            assert_eq!(line, expected);
        }
    }
}
