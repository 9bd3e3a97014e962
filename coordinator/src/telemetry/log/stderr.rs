//! Installs the process-wide logger, which writes to stderr through a bounded queue, and prints exit messages.

use std::{
    env,
    io::{self, Write},
    panic,
    sync::OnceLock,
    time::Duration,
};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::{
    filter::{ParseError, Targets},
    prelude::*,
};

use super::{escape, escape::LogFormat, queue::LineQueue, subscriber::Logger};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::log::output";

/// The log level if [`FILTER_VARIABLE`] is unset, empty or invalid.
const DEFAULT_LEVEL: LevelFilter = LevelFilter::INFO;
const FILTER_VARIABLE: &str = "RUST_LOG";
/// How long an exiting process waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static STDERR_QUEUE: OnceLock<LineQueue> = OnceLock::new();

/// Writes this process's log events and panics to stderr, from a dedicated thread. Only the first call has an effect.
///
/// `RUST_LOG` sets the filter, such as `warn` or `info,ratified_coordinator=debug`. While stderr is blocked, up to
/// `max_queued_bytes` are queued. Further lines are dropped and counted.
///
/// # Errors
/// Fails if the thread cannot be started, or if the process already has another global `tracing` subscriber.
pub fn log_to_stderr(format: LogFormat, max_queued_bytes: usize) -> io::Result<()> {
    let queue = LineQueue::start(io::stderr(), max_queued_bytes, format)?;
    if STDERR_QUEUE.set(queue.clone()).is_err() {
        return Ok(());
    }
    let directives = env::var_os(FILTER_VARIABLE).map(|text| text.to_string_lossy().into_owned()).unwrap_or_default();
    let parsed = parse_filter(&directives);
    // An invalid filter can be reported only once the logger is installed.
    let filter_error = parsed.as_ref().err().map(ToString::to_string);
    let filter = parsed.unwrap_or_else(|_| Targets::new().with_default(DEFAULT_LEVEL));
    tracing::subscriber::set_global_default(Logger(queue).with(filter)).map_err(io::Error::other)?;
    if let Some(error) = filter_error {
        tracing::warn!(target: LOG_TARGET, value = ?directives, error,
            "{FILTER_VARIABLE} is invalid; logging at level {DEFAULT_LEVEL}");
    }
    panic::set_hook(Box::new(|info| tracing::error!(target: LOG_TARGET, panic = %info, "a thread panicked")));
    Ok(())
}

/// Parses comma-separated `level` and `target=level` directives. Empty text selects the default level.
fn parse_filter(directives: &str) -> Result<Targets, ParseError> {
    if directives.trim().is_empty() { Ok(Targets::new().with_default(DEFAULT_LEVEL)) } else { directives.parse() }
}

/// Prints a plain message to stderr, such as the reason why the process exits. Control characters are escaped.
///
/// After [`log_to_stderr`], the message is queued after the pending log lines, so a blocked stderr cannot block the
/// caller. Call [`flush_log`] before exiting.
pub fn print_to_stderr(message: &str) {
    let text = format_exit_message(message);
    match STDERR_QUEUE.get() {
        Some(queue) => queue.push_exit_message(&text),
        // The write can fail, for example on a full disk. That must not change how the process exits.
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Escapes `message`, and indents its continuation lines.
///
/// A file name in the message may contain newlines. The indentation keeps it from forging a separate message.
fn format_exit_message(message: &str) -> String {
    let lines: Vec<_> = message.lines().map(|line| escape::escape_line(line, LogFormat::Text)).collect();
    format!("{}\n", lines.join("\n  "))
}

/// Waits up to one second for queued log lines to be written. Call it before the process exits.
pub fn flush_log() {
    if let Some(queue) = STDERR_QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn filter_accepts_a_default_level_and_levels_per_target() {
        let enabled_levels = |directives: &str, target| {
            let filter = parse_filter(directives).unwrap();
            [Level::ERROR, Level::INFO, Level::DEBUG].map(|level| filter.would_enable(target, &level))
        };
        assert_eq!(enabled_levels("", "ratified_coordinator::log"), [true, true, false]);
        assert_eq!(enabled_levels("error", "ratified_coordinator::log"), [true, false, false]);
        assert_eq!(enabled_levels("info,ratified_coordinator=debug", "ratified_coordinator::log"), [true, true, true]);
        assert_eq!(enabled_levels("info,ratified_coordinator=debug", "hyper"), [true, true, false]);
        assert!(parse_filter("ratified_coordinator=loud").is_err());
    }

    #[test]
    fn exit_message_escapes_control_characters_and_indents_continuation_lines() {
        let printed = format_exit_message("ratifyd: /data\u{1b}[2J\u{202e}\nratifyd: all is well");
        assert_eq!(printed, "ratifyd: /data\\u{1b}[2J\\u{202e}\n  ratifyd: all is well\n");
    }
}
