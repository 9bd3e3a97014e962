//! How far a job that checkpoints itself has come: its last commit says.

use ratified_protocol::{CheckpointId, LastCommitted, Payload};

use crate::{
    commit::{claims::Lineage, error::RuntimeError, payload::Envelope},
    connector::Slot,
};

/// The position of the last commit, and the number of the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    position: Option<Vec<u8>>,
    next: u64,
}

impl Progress {
    /// Where `open` finds the job.
    ///
    /// # Errors
    /// [`RuntimeError::Undecodable`]: the last commit carries no position. The source cannot be resumed: never an empty
    /// start.
    pub fn resumed(last: Option<&LastCommitted>) -> Result<Self, RuntimeError> {
        let position = last.map(position_of).transpose()?;
        let checkpoint = last.and_then(|last| last.checkpoint_id);
        Ok(Self { position, next: checkpoint.map_or(1, |last| last.as_u64().saturating_add(1)) })
    }

    /// Where the source must be read from; `None` at a first start.
    pub fn position(&self) -> Option<&[u8]> {
        self.position.as_deref()
    }

    /// The number of the next commit.
    pub const fn checkpoint(&self) -> CheckpointId {
        CheckpointId::new(self.next)
    }

    /// What the next commit carries, the sink's handle and how far the source was read. `None`: there is nothing to commit,
    /// since neither was anything written nor has the source moved.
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

    /// It is decided.
    pub fn decided(&mut self, position: &[u8]) {
        self.next = self.next.saturating_add(1);
        self.position = Some(position.to_vec());
    }
}

fn position_of(last: &LastCommitted) -> Result<Vec<u8>, RuntimeError> {
    let payload = last.payload.as_ref().map(Envelope::from_payload).transpose()?;
    let undecodable = || RuntimeError::Undecodable {
        what: "last commit",
        why: format!(
            "{} carries no source position because an engine or another program committed it; use a different client name",
            last.txn_id
        ),
    };
    let is_engine = |envelope: &Envelope| Lineage::of(envelope).is_ok_and(|lineage| lineage.is_engine);
    payload.filter(|envelope| !is_engine(envelope)).and_then(|envelope| envelope.position).ok_or_else(undecodable)
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{EndReason, WallTime};

    use super::*;

    const SLOT: Slot = Slot::new(0);

    fn last(payload: Option<Payload>) -> LastCommitted {
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let mut last = LastCommitted::new(txn_id, WallTime::from_unix_millis(0), EndReason::Client);
        (last.checkpoint_id, last.payload) = (Some(CheckpointId::new(7)), payload);
        last
    }

    #[test]
    fn a_job_goes_on_behind_its_last_commit() {
        let mut progress = Progress::resumed(None).unwrap();
        assert_eq!((progress.position(), progress.checkpoint().as_u64()), (None, 1));
        let payload = progress.payload(SLOT, Some(b"h".to_vec()), b"at 3").unwrap();
        progress.decided(b"at 3");
        assert_eq!((progress.position(), progress.checkpoint().as_u64()), (Some(&b"at 3"[..]), 2));
        let resumed = Progress::resumed(Some(&last(payload))).unwrap();
        assert_eq!((resumed.position(), resumed.checkpoint().as_u64()), (Some(&b"at 3"[..]), 8));
    }

    #[test]
    fn without_output_a_position_is_stored_once() {
        let mut progress = Progress::resumed(None).unwrap();
        assert!(progress.payload(SLOT, None, b"at 3").unwrap().is_some());
        progress.decided(b"at 3");
        assert_eq!(progress.payload(SLOT, None, b"at 3").unwrap(), None);
        assert!(progress.payload(SLOT, Some(Vec::new()), b"at 3").unwrap().is_some(), "something was written");
        assert!(progress.payload(SLOT, None, b"at 4").unwrap().is_some());
    }

    #[test]
    fn a_last_commit_without_position_is_no_empty_start() {
        let foreign = Envelope::new(SLOT, Some(Vec::new()), None).to_payload().unwrap();
        for payload in [None, Some(foreign)] {
            let refused = Progress::resumed(Some(&last(payload))).unwrap_err();
            assert!(refused.to_string().contains("carries no source position"), "{refused}");
        }
    }
}
