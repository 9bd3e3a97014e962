//! Whether a restored checkpoint belongs to the history that the sink has committed.

use ratified_protocol::CheckpointId;

use super::{Findings, Key, Rules};
use crate::commit::{error::RuntimeError, policy::SinkName};

/// Rejects the checkpoint of another sink, and one from before a rewind. Its number may be the highest, but the
/// destination need not have its output. `named` has each transaction of the snapshots with its checkpoint.
pub(crate) fn check_history(
    rules: &Rules,
    name: &SinkName,
    named: &[(Key, CheckpointId)],
    findings: &Findings,
) -> Result<(), RuntimeError> {
    let Rules::Engine { restored: Some(restored), accept_rewind: false, .. } = *rules else { return Ok(()) };
    for ((id, client), checkpoint) in named {
        // Within one history, a client's later transaction has a later checkpoint.
        let is_replaced = findings.clients.iter().filter(|found| found.client == *client).any(|found| {
            found.last_committed > Some(*id) && found.committed.flatten().is_some_and(|last| last <= *checkpoint)
        });
        let reason = match name.slot_of(client) {
            None => "the snapshot was taken under another sink name",
            Some(_) if is_replaced => "the job has since been rewound to an earlier checkpoint",
            Some(_) => continue,
        };
        return Err(RuntimeError::OtherHistory { restored, client: client.clone(), reason });
    }
    Ok(())
}
