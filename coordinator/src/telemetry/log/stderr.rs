//! Where log lines of the process go.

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

/// What is logged unless [`FILTER`] says otherwise.
const DEFAULT_LEVEL: LevelFilter = LevelFilter::INFO;
/// The variable that filters the log.
const FILTER: &str = "RUST_LOG";
/// How long the last lines may take to be written when the process ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static STDERR: OnceLock<LineQueue> = OnceLock::new();

/// Sends all that this process logs to stderr, by a thread of its own, and panics with it; `RUST_LOG` filters (`warn`,
/// `info,ratified_coordinator=debug`). At most
/// this many bytes wait for a stderr that takes no more; lines beyond are dropped and counted. Only the first call counts.
///
/// # Errors
/// The thread cannot be started, or the process has another log already.
pub fn log_to_stderr(format: LogFormat, max_queued_bytes: usize) -> io::Result<()> {
    let lines = LineQueue::start(io::stderr(), max_queued_bytes, format)?;
    if STDERR.set(lines.clone()).is_err() {
        return Ok(());
    }
    let asked = env::var_os(FILTER).map(|text| text.to_string_lossy().into_owned()).unwrap_or_default();
    let filter = filter(&asked);
    let wrong = filter.as_ref().err().map(ToString::to_string);
    let filter = filter.unwrap_or_else(|_| Targets::new().with_default(DEFAULT_LEVEL));
    tracing::subscriber::set_global_default(Logger(lines).with(filter)).map_err(io::Error::other)?;
    if let Some(error) = wrong {
        tracing::warn!(value = ?asked, error, "{FILTER} is invalid; logging at level {DEFAULT_LEVEL}");
    }
    panic::set_hook(Box::new(|panicked| tracing::error!(panic = %panicked, "a thread panicked")));
    Ok(())
}

/// Which lines are written: levels, or levels of targets, with commas between.
fn filter(asked: &str) -> Result<Targets, ParseError> {
    if asked.trim().is_empty() { Ok(Targets::new().with_default(DEFAULT_LEVEL)) } else { asked.parse() }
}

/// Says why the process ends: behind the log if there is one, and without waiting long for who reads it.
pub fn print_exit_message(words: &str) {
    let words = last_words(words);
    match STDERR.get() {
        Some(lines) => lines.push_exit_message(&words),
        // A full disk may take no line either; that must not change how the process ends.
        None => drop(io::stderr().write_all(words.as_bytes())),
    }
}

/// A file may have a name of several lines: those that go on are indented, so that none looks like a line of its own.
fn last_words(words: &str) -> String {
    let lines: Vec<_> = words.lines().map(|line| escape::escape_line(line, LogFormat::Text)).collect();
    format!("{}\n", lines.join("\n  "))
}

/// Waits, not for long, until what was logged is written. To be called when the process ends.
pub fn flush_log() {
    if let Some(lines) = STDERR.get() {
        lines.flush(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_filter_is_a_level_or_levels_of_targets() {
        let passes = |asked: &str, target| {
            let filter = filter(asked).unwrap();
            [Level::ERROR, Level::INFO, Level::DEBUG].map(|level| filter.would_enable(target, &level))
        };
        assert_eq!(passes("", "ratified_coordinator::log"), [true, true, false]);
        assert_eq!(passes("error", "ratified_coordinator::log"), [true, false, false]);
        assert_eq!(passes("info,ratified_coordinator=debug", "ratified_coordinator::log"), [true, true, true]);
        assert_eq!(passes("info,ratified_coordinator=debug", "hyper"), [true, true, false]);
        assert!(filter("ratified_coordinator=loud").is_err());
    }

    #[test]
    fn last_words_steer_no_terminal_and_go_on_indented() {
        let said = last_words("ratifyd: /data\u{1b}[2J\u{202e}\nratifyd: all is well");
        assert_eq!(said, "ratifyd: /data\\u{1b}[2J\\u{202e}\n  ratifyd: all is well\n");
    }
}
