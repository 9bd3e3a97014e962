//! The result of a run, in a form that `main` can print.

use std::{any::Any, fmt, process::ExitCode, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, Escaped};

use crate::{
    commit::{EarlierDestination, RuntimeError},
    job::{
        Ended, JobError, JobReport,
        advice::{diagnosis::evident, explain, message::Message, remedy::Facts},
        definition::settings::Usage,
    },
    plural::plural,
    redact::{MAX_SHOWN_BYTES, redacted},
};

/// The work that one run committed. `Display` prints it as one line.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Summary {
    /// The job's name.
    pub name: ClientName,
    /// Inputs read. A batch counts as its rows.
    pub records_in: u64,
    /// Records written, excluding dead letters.
    pub records_out: u64,
    /// Inputs that were unreadable or rejected, and rejected outputs of a stateful transform.
    pub dead_letters: u64,
    /// Transactions that wrote something.
    pub commits: u64,
    /// Temporary failures after which the job reopened.
    pub restarts: u64,
    /// Files of a directory whose end was left for a later run, because it may be incomplete. Do not remove them yet.
    pub waiting_files: u64,
    /// Whether the run started from an earlier run's commit.
    pub resumed: bool,
    /// Why the run ended.
    pub ended: Ended,
    /// The duration of the run.
    pub elapsed: Duration,
    /// Set if the previous run wrote to another destination. A partitioned job reports one of its partitions.
    pub earlier_destination: Option<EarlierDestination>,
    /// Ambiguous input that a connector has handled by a fixed rule, such as a rewritten file that was read again.
    pub notices: Vec<String>,
    /// How to load the input again, if the run had nothing to do although the destination is empty.
    pub(super) reload_hint: Option<String>,
    /// A bounded source was stopped before its end.
    pub(super) has_unread_input: bool,
    /// How the last attempt ended, and its `JobReport`.
    pub(in crate::job) report: Option<(Ended, Arc<dyn Any + Send + Sync>)>,
}

impl Summary {
    pub(in crate::job) fn new(name: ClientName) -> Self {
        Self {
            name,
            records_in: 0,
            records_out: 0,
            dead_letters: 0,
            commits: 0,
            restarts: 0,
            waiting_files: 0,
            resumed: false,
            ended: Ended::EndOfInput,
            elapsed: Duration::ZERO,
            earlier_destination: None,
            notices: Vec::new(),
            reload_hint: None,
            has_unread_input: false,
            report: None,
        }
    }

    /// The driver's report since the job last opened, with the final position. `None` if `P` is not the source's
    /// position type, the source is partitioned, or the job was stopped while it opened.
    pub fn last_attempt<P: 'static>(&self) -> Option<&JobReport<P>> {
        self.report.as_ref()?.1.downcast_ref()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} read, {} written, ", self.name, plural(self.records_in, "record"), self.records_out)?;
        write!(f, "{}, {}", plural(self.dead_letters, "dead letter"), plural(self.commits, "commit"))?;
        write!(f, " in {:.1} s", self.elapsed.as_secs_f64())?;
        if self.resumed {
            f.write_str("; resumed from an earlier run")?;
        }
        if let Some(EarlierDestination { destination, position }) = &self.earlier_destination {
            write!(f, "; the output up to {} is in {}", Escaped(position), Escaped(destination))?;
        }
        if self.waiting_files > 0 {
            write!(f, "; waiting for the rest of {}, run it again later", plural(self.waiting_files, "file"))?;
        }
        if self.restarts > 0 {
            write!(f, "; recovered from {}", plural(self.restarts, "temporary failure"))?;
        }
        if self.ended == Ended::Stopped {
            f.write_str("; stopped on request, run it again to continue")?;
        }
        self.notices.iter().chain(&self.reload_hint).try_for_each(|text| write!(f, "; {}", Escaped(text)))
    }
}

/// Why [`JobBuilder::run`](crate::job::JobBuilder::run) failed. `Debug` prints the message too, so `main` can return
/// it.
#[derive(Clone)]
pub struct RunError {
    message: String,
    /// The parts of `message`, if it has remedies.
    parts: Option<Box<Message>>,
    /// The job's name, if its commands need it.
    job: Option<ClientName>,
    job_error: Option<Box<JobError>>,
    summary: Option<Box<Summary>>,
}

impl RunError {
    pub(in crate::job) fn setup(message: impl fmt::Display) -> Self {
        // The message may quote a record.
        let message = Escaped(&redacted(message, MAX_SHOWN_BYTES)).to_string();
        Self { message, parts: None, job: None, job_error: None, summary: None }
    }

    pub(in crate::job) fn of(error: JobError, facts: &Facts) -> Self {
        let parts = Some(Box::new(explain(&error, facts)));
        Self { parts, job_error: Some(Box::new(error)), ..Self::setup("") }.with_usage(&Usage::default())
    }

    pub(super) fn interruption(summary: Summary) -> Self {
        let message = format!("a signal interrupted the job before the end of its input. {summary}");
        Self { summary: Some(Box::new(summary)), ..Self::setup(message) }
    }

    /// Restricts the remedies to those that the program has.
    pub(in crate::job) fn with_usage(mut self, usage: &Usage) -> Self {
        if let Some(parts) = &self.parts {
            self.message = parts.render(usage);
        }
        self.job.clone_from(&usage.job);
        self
    }

    /// The cause and its remedies, for `status`.
    pub(super) fn on_one_line(&self) -> String {
        self.parts.as_ref().map_or_else(|| self.message.clone(), |parts| parts.on_one_line(self.job.as_ref()))
    }

    pub(super) fn summary(&self) -> &str {
        self.parts.as_ref().map_or(&self.message, |parts| &parts.cause)
    }

    /// Names the job, in a program with several, unless the cause already does.
    pub(in crate::job) fn of_job(self, name: &ClientName) -> Self {
        // In the text of a connector, the same word may be the name of a table.
        let is_own_text = match self.job_error() {
            Some(JobError::Runtime(error)) => !matches!(error, RuntimeError::Sink { .. }),
            other => matches!(other, Some(JobError::Command(_))),
        };
        let cause = self.parts.as_ref().map(|parts| parts.cause.as_str()).unwrap_or_default();
        if is_own_text && cause.split([' ', ',', ':', ';']).any(|word| word == name.as_str()) {
            return self;
        }
        Self { message: format!("job {name}: {}", self.message), ..self }
    }

    /// The exit code for this error: 3 if the job was [interrupted](Self::interrupted), 4 if it was
    /// [fenced](Self::is_fenced), and otherwise 1. Code 2 is left for usage errors.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self.summary {
            Some(_) => 3,
            None if self.is_fenced() => 4,
            None => 1,
        })
    }

    /// The work that was committed, if a signal stopped the job before the end of a
    /// [bounded](crate::job::SourceCapabilities::is_bounded) input. Nothing has failed, and the next run continues.
    pub fn interrupted(&self) -> Option<&Summary> {
        self.summary.as_deref()
    }

    /// The driver's error. `None` for an invalid configuration, an interruption, or a failed embedded coordinator or
    /// metrics server.
    pub fn job_error(&self) -> Option<&JobError> {
        self.job_error.as_deref()
    }

    /// Whether another instance has taken the job over. This one must not be restarted.
    pub fn is_fenced(&self) -> bool {
        matches!(self.job_error(), Some(JobError::Runtime(RuntimeError::Fenced { .. })))
    }
}

impl From<JobError> for RunError {
    fn from(error: JobError) -> Self {
        let facts = evident(&error);
        Self::of(error, &facts)
    }
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for RunError {}
