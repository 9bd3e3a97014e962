//! The causes that a [`RuntimeError`] carries besides its message. Jobs choose their reaction and remedy by them.

use ratified_protocol::ClientName;

use super::RuntimeError;
use crate::{
    commit::metrics,
    connector::author::of_writer,
    error::{Cause, ErrorScope, SinkError},
    ids::IdSource,
};

/// What the destination lacks of the data that was staged or committed there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The destination's records end before the job's last commit, as after a restore or a failover.
    DestinationBehind,
    /// The output of a published commit is gone, as after a table was recreated.
    OutputMissing,
    /// A decided commit cannot be published, because its data is gone.
    Unpublishable,
    /// The commit that a command has returned to cannot be completed, because its unpublished data is gone.
    PartlyPublished,
}

impl Loss {
    /// Wraps an error of the sink call that detects this loss. The call may also have failed for another reason.
    pub(crate) fn error(self, error: SinkError) -> RuntimeError {
        let call = match self {
            Self::DestinationBehind => "sink.claims",
            Self::OutputMissing => "sink.verify_committed",
            Self::Unpublishable => "sink.commit",
            Self::PartlyPublished => "sink.complete",
        };
        RuntimeError::Sink { call, error: error.attach(self) }
    }

    pub(crate) fn of(error: &RuntimeError) -> Option<Self> {
        match error {
            RuntimeError::Sink { error, .. } if error.is_lost() => {
                Some(error.attached().copied().unwrap_or(Self::OutputMissing))
            }
            _ => None,
        }
    }
}

/// Why a client may not continue in its destination, although no transaction is unaccounted for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// The state in the destination is that of a job with other targets.
    OtherTargets,
    /// The coordinator has the position of a job with other targets.
    NewTargets,
    /// The state should be in the destination, but the last writer had a coordinator.
    CoordinatedWriter,
    /// Another kind of sink in the same database has the state.
    OtherSink,
    /// The destination has rows, but no state.
    NoState,
    /// The table has rows, and the client has no position.
    HasRows,
    /// The program requires a position, and there is none.
    NoPosition,
    /// The destination was restored, and some of the input since is gone.
    InputGone,
    /// The same job has run under another name.
    Renamed,
}

impl Conflict {
    pub(crate) fn error(self, client: &ClientName, fact: String) -> RuntimeError {
        let remedy = match self {
            Self::OtherTargets => ". If that is another program, give this one another name",
            Self::CoordinatedWriter => {
                ". To move its state there, keep its state_dir or coordinator call beside state_in_destination for one \
                 run. If that is another program, give this one another name"
            }
            Self::OtherSink => {
                ". Read the position with that sink, open this one with accept_unknown_data for one run, and commit \
                 it. If that is another program, give this one another name"
            }
            Self::NewTargets => ". To write only later output there, set allow_new_targets(true)",
            Self::NoState | Self::HasRows => {
                ". If this program wrote that output, restore its state too. Otherwise set first_start(true) for one \
                 run"
            }
            Self::NoPosition | Self::InputGone | Self::Renamed => "",
        };
        let reason = format!("{fact}{remedy}");
        RuntimeError::CannotContinue { client: client.clone(), reason, fact: Some(Cause::new(fact).attach(self)) }
    }

    pub(crate) fn of(error: &RuntimeError) -> Option<Self> {
        let RuntimeError::CannotContinue { fact, .. } = error else { return None };
        fact.as_ref()?.attached().copied()
    }
}

/// A method of the sink's writer. Its errors carry this, so that a job can tell whether a record may be the cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriterCall {
    Begin,
    Write,
    PreCommit,
}

impl WriterCall {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Begin => "sink.begin",
            Self::Write => "sink.write",
            Self::PreCommit => "sink.pre_commit",
        }
    }

    pub(crate) fn error(self, error: SinkError) -> RuntimeError {
        RuntimeError::Sink { call: self.name(), error: error.attach(self) }
    }

    /// Like [`error`](Self::error), for a failure that ends the writer.
    pub(crate) fn failed(self, error: SinkError) -> RuntimeError {
        metrics::send_error();
        self.error(of_writer(error)) // `of_writer` makes a wrong file permission or path permanent.
    }
}

impl RuntimeError {
    /// Appends the remedy if the destination has lost output.
    pub(crate) fn with_remedy_for_loss(self, remedy: &str) -> Self {
        match self {
            Self::Sink { call, error: SinkError::Rejected(cause) } if cause.is_lost() => {
                // Ids grow with time, so a new one is above those of all commits so far.
                let now = super::show(&IdSource::above([]).draw().ok());
                let accept = format!(
                    "To continue with a gap, set accept_loss_through to {now}, which covers all commits so far"
                );
                let loss = cause.attached().copied().unwrap_or(Loss::OutputMissing);
                Self::Sink { call, error: SinkError::lost(format!("{cause}. {remedy}. {accept}")).attach(loss) }
            }
            other => other,
        }
    }

    /// Whether the destination lacks data that was staged or committed there.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Sink { error, .. } if error.is_lost())
    }

    /// The scope of a permanent error from staging records; `None` for every other error.
    pub(crate) fn staging_scope(&self) -> Option<ErrorScope> {
        let Self::Sink { error, .. } = self else { return None };
        // No single record is at fault here. A search for one would blame whichever input comes second.
        if self.is_marked::<crate::error::SharedTransaction>() {
            return None;
        }
        // No record is to blame for staged data that has vanished.
        let scope = if error.is_lost() { ErrorScope::Sink } else { error.scope() };
        matches!(error.attached(), Some(WriterCall::Write | WriterCall::PreCommit)).then_some(scope)
    }

    /// Whether the sink has rejected a record for its content, or for what it refers to.
    pub(crate) fn blames_a_record(&self) -> bool {
        matches!(self.staging_scope(), Some(ErrorScope::Record | ErrorScope::Reference))
    }

    /// The cause, if a write has met a [blocked record](SinkError::blocked_record).
    pub(crate) fn blockage(&self) -> Option<&Cause> {
        let Self::Sink { call, error } = self else { return None };
        error.blockage().filter(|_| *call == WriterCall::Write.name())
    }

    pub(crate) fn is_marked<Mark: std::any::Any>(&self) -> bool {
        matches!(self, Self::Sink { error, .. } if error.attached::<Mark>().is_some())
    }

    pub(crate) fn record_index(&self) -> Option<usize> {
        let Self::Sink { error, .. } = self else { return None };
        error.record_index()
    }

    pub(crate) fn is_sink_rejection(&self) -> bool {
        matches!(self, Self::Sink { error: SinkError::Rejected(_), .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_classification_of_a_lost_error_counts_and_other_errors_are_no_loss() {
        let RuntimeError::Sink { call, error } = Loss::Unpublishable.error(SinkError::lost("gone")) else { panic!() };
        assert_eq!(call, "sink.commit");
        assert_eq!(Loss::of(&Loss::PartlyPublished.error(error)), Some(Loss::PartlyPublished));
        for error in [SinkError::unusable("denied"), SinkError::determinate("down")] {
            assert_eq!(Loss::of(&Loss::DestinationBehind.error(error)), None);
        }
    }
}
