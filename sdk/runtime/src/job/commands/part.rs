//! A *part* is one client of a job, with its source and all that a command has read about it.

use ratified_protocol::ClientName;

use crate::{
    commit::{Inspection, Published, Repair, RuntimeError},
    connector::{
        erased::{DynSource, Position, PositionDecoder},
        position::{Checkpoint, RecentRejections},
    },
    job::{JobError, Split, checks::renames::OtherName},
};

pub(super) struct Part {
    pub(super) client: ClientName,
    pub(super) split: Option<Split>,
    /// `None` for the client of `redrive`.
    pub(super) source: Option<Box<dyn DynSource>>,
    pub(super) found: Inspection,
    /// The part's own checkpoint, if the stored one is shared with other parts.
    pub(super) resolved: Option<Vec<u8>>,
    /// Whether the stored checkpoint holds the positions of other parts.
    pub(super) is_lead: bool,
    /// The job keeps its state in the destination, which has output and no state.
    pub(super) lacks_state: bool,
    /// The job's latest position is stored under this other name.
    pub(super) other_name: Option<OtherName>,
    /// The part's state in another kind of sink, with which it has run since.
    pub(super) other_sink: Option<Inspection>,
    /// The position of the destination's last commit, if only the destination knows it.
    pub(super) reached: Option<Position>,
    decode_position: PositionDecoder,
}

impl Part {
    pub(super) fn new(
        client: ClientName,
        split: Option<Split>,
        source: Option<Box<dyn DynSource>>,
        decode_position: PositionDecoder,
    ) -> Self {
        Self {
            client,
            split,
            source,
            found: Inspection::default(),
            resolved: None,
            is_lead: false,
            lacks_state: false,
            other_name: None,
            other_sink: None,
            reached: None,
            decode_position,
        }
    }

    pub(super) fn encoded(&self) -> Option<&[u8]> {
        self.resolved.as_deref().or(self.found.position.as_deref())
    }

    /// Whether the destination has output that the part's state lacks.
    pub(super) fn is_behind(&self) -> bool {
        matches!(self.found.problem, Some(RuntimeError::SinkAhead { .. }))
    }

    pub(super) fn checkpoint(&self) -> Result<Option<Checkpoint<'_>>, JobError> {
        Ok(Checkpoint::of_commit(self.encoded())?)
    }

    pub(super) fn position(&self) -> Result<Option<Position>, JobError> {
        self.decode(self.encoded())
    }

    pub(super) fn decode(&self, checkpoint: Option<&[u8]>) -> Result<Option<Position>, JobError> {
        Ok(Checkpoint::of_commit(checkpoint)?.map(|stored| (self.decode_position)(stored.position)).transpose()?)
    }

    /// Encodes a checkpoint. The start of the input has no position, and its checkpoint is empty.
    pub(super) fn encode(&self, position: Option<&Position>, state: &[u8]) -> Result<Vec<u8>, JobError> {
        let Some((source, position)) = self.source.as_ref().zip(position) else { return Ok(Vec::new()) };
        let checkpoint = Checkpoint { position: &position.encode()?, recent: RecentRejections::default(), state };
        Ok(checkpoint.encode(&source.describe(position)))
    }

    /// Whether the destination is ahead or behind, or has yet to get a commit.
    pub(super) fn has_diverged(&self) -> bool {
        self.found.problem.is_some() || self.found.pending > 0 || self.found.is_mid_commit
    }

    pub(super) fn changed_since_preview(&self) -> JobError {
        let why = "has committed since the preview, so nothing was changed; run the command again";
        JobError::Command(format!("{} {why}", self.client))
    }

    /// A repair that still publishes the decided commits.
    pub(super) fn repair_keeping_pending(&self) -> Repair {
        Repair::of(&self.found, false, None)
    }

    /// A repair that drops the unpublished commits after `last_kept`, because their input is read again.
    pub(super) fn repair_returning_to(&self, last_kept: Option<Published>) -> Repair {
        Repair::of(&self.found, true, last_kept)
    }
}
