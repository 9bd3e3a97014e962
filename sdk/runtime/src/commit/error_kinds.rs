//! Why a job may not continue: the destination lacks something that was staged or committed there.

use super::error::RuntimeError;
use crate::error::SinkError;

/// What is missing. A job chooses its remedy by this.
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

    /// The loss that an error reports, if any.
    pub(crate) fn of(error: &RuntimeError) -> Option<Self> {
        match error {
            RuntimeError::Sink { error, .. } if error.is_lost() => {
                Some(error.attached().copied().unwrap_or(Self::OutputMissing))
            }
            _ => None,
        }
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
