//! Tracks the source position and checkpoint number of a job that takes its own checkpoints.
//!
//! Each commit stores both, so the job resumes from its last commit and needs no other record of its progress.

use ratified_protocol::{CheckpointId, LastCommitted, Payload};

use crate::{
    commit::{
        error::RuntimeError,
        formats::{Envelope, Lineage},
    },
    connector::Slot,
};

/// The source position of the last commit, and the checkpoint number of the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    position: Option<Vec<u8>>,
    next_checkpoint: u64,
}

impl Progress {
    /// Reads the progress from the client's last commit. `last` is `None` at a first start.
    ///
    /// # Errors
    /// [`RuntimeError::Undecodable`] if the last commit has no position. Starting from the beginning instead would
    /// duplicate output.
    pub fn resumed(last: Option<&LastCommitted>) -> Result<Self, RuntimeError> {
        let position = last.map(position_of).transpose()?;
        let last_checkpoint = last.and_then(|last| last.checkpoint_id);
        let next_checkpoint = last_checkpoint.map_or(1, |checkpoint| checkpoint.as_u64().saturating_add(1));
        Ok(Self { position, next_checkpoint })
    }

    /// Returns the position at which the source resumes, or `None` before the first commit.
    pub fn position(&self) -> Option<&[u8]> {
        self.position.as_deref()
    }

    /// Returns the checkpoint number of the next commit.
    pub const fn checkpoint(&self) -> CheckpointId {
        CheckpointId::new(self.next_checkpoint)
    }

    /// Builds the payload of the next commit from the source position and the sink's encoded handle, which identifies
    /// the staged output. Returns `None` if there is nothing to commit: no output, and an unchanged position.
    ///
    /// # Errors
    /// [`RuntimeError::PayloadTooLarge`].
    pub fn payload(
        &self,
        slot: Slot,
        handle: Option<Vec<u8>>,
        position: &[u8],
    ) -> Result<Option<Payload>, RuntimeError> {
        if handle.is_none() && self.position() == Some(position) {
            return Ok(None);
        }
        Envelope::new(slot, handle, Some(position.to_vec())).to_payload().map(Some)
    }

    /// Records that the next commit is decided, with `position` as its source position.
    pub fn record_commit(&mut self, position: &[u8]) {
        self.next_checkpoint = self.next_checkpoint.saturating_add(1);
        self.position = Some(position.to_vec());
    }
}

/// Decodes the source position of a commit. A stream engine's commit has only an empty placeholder, and is rejected.
fn position_of(last: &LastCommitted) -> Result<Vec<u8>, RuntimeError> {
    let envelope = last.payload.as_ref().map(Envelope::from_payload).transpose()?;
    let undecodable = || RuntimeError::Undecodable {
        what: "last commit",
        why: format!(
            "{} carries no source position because an engine or another program committed it; use a different client \
             name",
            last.txn_id
        ),
    };
    let is_engine = |envelope: &Envelope| Lineage::of(envelope).is_ok_and(|lineage| lineage.is_engine);
    match envelope {
        Some(envelope) if !is_engine(&envelope) => envelope.position.ok_or_else(undecodable),
        _ => Err(undecodable()),
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{EndReason, WallTime};

    use super::*;

    const SLOT: Slot = Slot::new(0);

    fn last(payload: Option<Payload>) -> LastCommitted {
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let mut last = LastCommitted::new(txn_id, WallTime::from_unix_millis(0), EndReason::Client);
        last.checkpoint_id = Some(CheckpointId::new(7));
        last.payload = payload;
        last
    }

    #[test]
    fn a_job_resumes_after_its_last_commit() {
        let mut progress = Progress::resumed(None).unwrap();
        assert_eq!((progress.position(), progress.checkpoint().as_u64()), (None, 1));
        let payload = progress.payload(SLOT, Some(b"h".to_vec()), b"at 3").unwrap();
        progress.record_commit(b"at 3");
        assert_eq!((progress.position(), progress.checkpoint().as_u64()), (Some(&b"at 3"[..]), 2));
        let resumed = Progress::resumed(Some(&last(payload))).unwrap();
        assert_eq!((resumed.position(), resumed.checkpoint().as_u64()), (Some(&b"at 3"[..]), 8));
    }

    #[test]
    fn without_output_a_position_is_stored_once() {
        let mut progress = Progress::resumed(None).unwrap();
        assert!(progress.payload(SLOT, None, b"at 3").unwrap().is_some());
        progress.record_commit(b"at 3");
        assert_eq!(progress.payload(SLOT, None, b"at 3").unwrap(), None);
        assert!(
            progress.payload(SLOT, Some(Vec::new()), b"at 3").unwrap().is_some(),
            "output is committed even at the same position"
        );
        assert!(progress.payload(SLOT, None, b"at 4").unwrap().is_some());
    }

    #[test]
    fn a_last_commit_without_a_position_is_an_error() {
        let without_position = Envelope::new(SLOT, Some(Vec::new()), None).to_payload().unwrap();
        for payload in [None, Some(without_position)] {
            let error = Progress::resumed(Some(&last(payload))).unwrap_err();
            assert!(error.to_string().contains("carries no source position"), "{error}");
        }
    }
}
