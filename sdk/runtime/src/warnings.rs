//! Prints the SDK's warnings if the program has no `tracing` subscriber, so that an outage is not a silent hang.

use std::{
    fmt::{Debug, Write as _},
    io::Write as _,
    sync::LazyLock,
};

use tracing::{
    Dispatch, Event, Level, Metadata,
    field::Field,
    instrument::{WithDispatch, WithSubscriber},
    level_filters::LevelFilter,
    span::{Attributes, Id},
    subscriber::NoSubscriber,
};
use tracing_subscriber::{
    Layer, Registry,
    filter::filter_fn,
    layer::{Context, SubscriberExt as _},
};

use crate::{
    redact::{MAX_SHOWN_BYTES, escaped, redacted},
    span::{JOB_TARGET, Stderr},
};

static STDERR: LazyLock<Dispatch> = LazyLock::new(|| {
    let filter = filter_fn(is_printed).with_max_level_hint(LevelFilter::WARN);
    Dispatch::new(Registry::default().with(Stderr).with(filter))
});

/// Runs `work` under the program's subscriber, or else under one that prints warnings to stderr.
pub(crate) fn reported<F: Future>(work: F) -> WithDispatch<F> {
    let current = Dispatch::default();
    work.with_subscriber(if current.is::<NoSubscriber>() { STDERR.clone() } else { current })
}

fn is_printed(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    match *metadata.level() {
        _ if metadata.is_span() => target == JOB_TARGET,
        Level::WARN => target.starts_with("ratified"),
        // A job that parks (stays alive after a permanent error) does not return that error. All others are returned.
        Level::ERROR => target.starts_with(JOB_TARGET),
        _ => false,
    }
}

/// The only field of a job's span.
struct JobName(String);

/// Prints each event as one line, with its credentials masked.
impl Layer<Registry> for Stderr {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, Registry>) {
        let Some(span) = context.span(id) else { return };
        attributes.record(&mut |_: &Field, name: &dyn Debug| {
            span.extensions_mut().replace(JobName(format!("{name:?}")));
        });
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, Registry>) {
        let job = context.lookup_current().and_then(|span| Some(span.extensions().get::<JobName>()?.0.clone()));
        let line = format_line(event, job);
        if cfg!(all(feature = "testkit", panic = "unwind")) {
            // The test harness captures only this macro, which panics if stderr is closed.
            let _ = std::panic::catch_unwind(|| eprintln!("warning: {line}"));
        } else {
            let _ = writeln!(std::io::stderr(), "warning: {line}");
        }
    }
}

/// Returns the message and the fields, followed by the job's name unless a field already has it.
fn format_line(event: &Event<'_>, mut job: Option<String>) -> String {
    let mut line = String::new();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        let value = format!("{value:?}");
        job.take_if(|name| *name == value);
        let _ = match field.name() {
            "message" => write!(line, "{value}"),
            name => write!(line, "; {name}: {value}"),
        };
    });
    if let Some(job) = job {
        let _ = write!(line, "; job: {job}");
    }
    escaped(redacted(line, MAX_SHOWN_BYTES))
}
