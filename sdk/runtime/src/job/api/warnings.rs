//! Prints a job's warnings if the program has no `tracing` subscriber, so that an outage is not a silent hang.

use std::{
    fmt::{Debug, Write as _},
    io::Write as _,
};

use ratified_protocol::Escaped;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::Field,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::NoSubscriber,
};

pub(super) fn subscriber() -> Dispatch {
    let current = Dispatch::default();
    if current.is::<NoSubscriber>() { Dispatch::new(Stderr) } else { current }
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
        let _ = writeln!(std::io::stderr(), "warning: {}", Escaped(&line));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
