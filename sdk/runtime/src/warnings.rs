//! Prints the SDK's warnings if the program has no `tracing` subscriber, so that an outage is not a silent hang.

use std::{
    fmt::{Debug, Write as _},
    io::Write as _,
    sync::LazyLock,
};

use ratified_protocol::Escaped;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::Field,
    instrument::{WithDispatch, WithSubscriber},
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::NoSubscriber,
};

static STDERR: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Stderr));

/// Runs `work` under the program's subscriber, or else under one that prints warnings to stderr.
pub(crate) fn reported<F: Future>(work: F) -> WithDispatch<F> {
    let current = Dispatch::default();
    work.with_subscriber(if current.is::<NoSubscriber>() { STDERR.clone() } else { current })
}

struct Stderr;

impl Subscriber for Stderr {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Errors are returned to the caller.
        metadata.is_event() && *metadata.level() == Level::WARN && metadata.target().starts_with("ratified")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?}"),
                name => write!(line, "; {name}: {value:?}"),
            };
        });
        if cfg!(all(feature = "testkit", panic = "unwind")) {
            // The test harness captures only this macro, which panics if stderr is closed.
            let _ = std::panic::catch_unwind(|| eprintln!("warning: {}", Escaped(&line)));
        } else {
            let _ = writeln!(std::io::stderr(), "warning: {}", Escaped(&line));
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
