//! Prints the SDK's warnings if the program has no `tracing` subscriber, so that an outage is not a silent hang.

use std::{
    cell::RefCell,
    fmt::{Debug, Write as _},
    io::Write as _,
    sync::{LazyLock, Mutex, PoisonError},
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
use tracing_core::span::Current;

use crate::{
    redact::{MAX_SHOWN_BYTES, redacted},
    span::JOB_TARGET,
};

static STDERR: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Stderr::default()));

/// Runs `work` under the program's subscriber, or else under one that prints warnings to stderr.
pub(crate) fn reported<F: Future>(work: F) -> WithDispatch<F> {
    let current = Dispatch::default();
    work.with_subscriber(if current.is::<NoSubscriber>() { STDERR.clone() } else { current })
}

thread_local! {
    /// The spans that this thread has entered.
    static ENTERED: RefCell<Vec<Id>> = const { RefCell::new(Vec::new()) };
}

/// Its only spans are those of jobs. Each name has one, whose id is its index plus 1.
#[derive(Default)]
struct Stderr(Mutex<Vec<(String, &'static Metadata<'static>)>>);

impl Stderr {
    fn current_job(&self) -> Option<(Id, String, &'static Metadata<'static>)> {
        let id = ENTERED.try_with(|entered| entered.borrow().last().cloned()).ok()??;
        let index = usize::try_from(id.into_u64() - 1).ok()?;
        let (name, metadata) = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(index)?.clone();
        Some((id, name, metadata))
    }

    fn line(&self, event: &Event<'_>) -> String {
        let mut line = String::new();
        let mut job = self.current_job().map(|(_, name, _)| name);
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
        Escaped(&redacted(line, MAX_SHOWN_BYTES)).to_string()
    }
}

impl Subscriber for Stderr {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        match *metadata.level() {
            _ if metadata.is_span() => target == JOB_TARGET,
            Level::WARN => target.starts_with("ratified"),
            // A job that parks does not return its error. All other errors are returned to the caller.
            Level::ERROR => target.starts_with(JOB_TARGET),
            _ => false,
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let line = self.line(event);
        if cfg!(all(feature = "testkit", panic = "unwind")) {
            // The test harness captures only this macro, which panics if stderr is closed.
            let _ = std::panic::catch_unwind(|| eprintln!("warning: {line}"));
        } else {
            let _ = writeln!(std::io::stderr(), "warning: {line}");
        }
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut name = String::new();
        span.record(&mut |_: &Field, value: &dyn Debug| name = format!("{value:?}"));
        let mut jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = jobs.iter().position(|(known, _)| *known == name).unwrap_or(jobs.len());
        if index == jobs.len() {
            jobs.push((name, span.metadata()));
        }
        Id::from_u64(index as u64 + 1)
    }

    fn current_span(&self) -> Current {
        self.current_job().map_or_else(Current::none, |(id, _, metadata)| Current::new(id, metadata))
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, id: &Id) {
        let _ = ENTERED.try_with(|entered| entered.borrow_mut().push(id.clone()));
    }

    fn exit(&self, _: &Id) {
        let _ = ENTERED.try_with(|entered| entered.borrow_mut().pop());
    }
}
