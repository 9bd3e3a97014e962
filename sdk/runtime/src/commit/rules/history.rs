//! Checks that the checkpoint which a stream engine restores belongs to the history that the sink has committed.
//!
//! A rewind restores an old checkpoint on purpose, and starts a new history from it. The later checkpoints of the old
//! history must not be restored after that.

use ratified_protocol::CheckpointId;

use super::open::{RecoveryInput, RecoveryRules, TxnRef};
use crate::commit::{error::RuntimeError, policy::SinkName};

/// Rejects a checkpoint of another sink, or one from before a rewind. Its number may be the highest, but the
/// destination may lack its output. `named` has each transaction in the restored snapshots, with its checkpoint.
pub(crate) fn check_history(
    rules: &RecoveryRules,
    name: &SinkName,
    named: &[(TxnRef, CheckpointId)],
    findings: &RecoveryInput,
) -> Result<(), RuntimeError> {
    let RecoveryRules::Engine { restored: Some(restored), accept_rewind: false, .. } = *rules else { return Ok(()) };
    for ((id, client), checkpoint) in named {
        // Within one history, a client's later transaction has a later checkpoint. Only a rewind breaks that order.
        let is_rewound = findings.clients.iter().filter(|listed| listed.client == *client).any(|listed| {
            let has_later_commit = listed.last_committed > Some(*id);
            let last_checkpoint = listed.committed.flatten();
            has_later_commit && last_checkpoint.is_some_and(|last| last <= *checkpoint)
        });
        let reason = match name.slot_of(client) {
            None => "the snapshot was taken under another sink name",
            Some(_) if is_rewound => "the job has since been rewound to an earlier checkpoint",
            Some(_) => continue,
        };
        return Err(RuntimeError::OtherHistory { restored, client: client.clone(), reason });
    }
    Ok(())
}
