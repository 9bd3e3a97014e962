//! Which clients of a sink a worker opens, and what it takes from the answers.

use ratified_protocol::{CheckpointId, ClientItem, ClientName, IdError, OpenAnswer, Txn, TxnId, TxnState};

use super::{Found, Labelled, Share};
use crate::{
    commit::policy::{SinkName, Worker},
    connector::Slot,
};

/// The label that keeps an engine's run.
pub const RUN_LABEL: &str = "run";

/// A client whose epoch is to be raised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ToRaise {
    /// Its name.
    pub client: ClientName,
    /// Its slot.
    pub slot: Slot,
    /// Whether it may be made.
    pub may_create: bool,
}

/// Of all that are listed the clients of this sink that are not forgotten.
pub fn of_sink(name: &SinkName, item: ClientItem) -> Option<(Slot, ClientItem)> {
    let slot = name.slot_of(&item.client_name)?;
    (!item.forgotten).then_some((slot, item))
}

/// The worker's own client first, then those of slots that no worker has any more. Only its own may be made, and only at a
/// first start or beside another client of the sink: a coordinator that knows none of them has lost something.
///
/// # Errors
/// Never for a name that was parsed.
pub fn to_raise(
    name: &SinkName,
    worker: Worker,
    known: &[(Slot, ClientItem)],
    is_first_start: bool,
) -> Result<Vec<ToRaise>, IdError> {
    let own = name.client(worker.slot())?;
    let others = || known.iter().filter(|(_, item)| item.client_name != own);
    let may_create = is_first_start || others().next().is_some();
    let left_over = others().filter(|(slot, _)| worker.owns(*slot));
    let left_over = left_over.map(|(slot, item)| (item.client_name.clone(), *slot));
    let mut raised = vec![ToRaise { client: own.clone(), slot: worker.slot(), may_create }];
    raised.extend(left_over.map(|(client, slot)| ToRaise { client, slot, may_create: false }));
    Ok(raised)
}

impl Share {
    /// What a worker can know of snapshots.
    pub const fn of(worker: Worker) -> Self {
        if worker.is_alone() { Self::Whole } else { Self::Part }
    }
}

impl Labelled {
    /// What is told of a PREPARED transaction; `None` if it is none of this sink's.
    pub fn of(name: &SinkName, txn: Txn) -> Option<Self> {
        name.slot_of(&txn.client_name)?;
        let run = txn.labels.as_ref().and_then(|labels| labels.as_map().get(RUN_LABEL).cloned());
        Some(Self { client: txn.client_name, run })
    }
}

impl Found {
    /// What the list of clients tells.
    pub fn of(item: &ClientItem) -> Self {
        Self {
            client: item.client_name.clone(),
            last_committed: item.last_committed.as_ref().map(|last| last.txn_id),
            committed: item.last_committed.as_ref().map(|last| last.checkpoint_id),
        }
    }
}

/// The greatest id that the coordinator has ever met of a client: new ones are drawn above it.
pub fn newest_of(opened: &OpenAnswer) -> Option<TxnId> {
    opened.newest_txn_id.max(opened.evicted_through)
}

/// What is known of unfinished transactions; what this version does not know the state of is left alone.
pub fn unfinished_of(txns: &[Txn]) -> Vec<(TxnId, TxnState, Option<CheckpointId>)> {
    txns.iter().filter_map(|txn| Some((txn.txn_id, txn.state.known()?, txn.checkpoint_id))).collect()
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Epoch;

    use super::*;

    fn item(client: &str) -> ClientItem {
        ClientItem::new(client.parse().unwrap(), Epoch::new(1))
    }

    fn raised(known: &[&str], is_first_start: bool) -> Vec<(String, bool)> {
        let name: SinkName = "job".parse().unwrap();
        let known: Vec<_> = known.iter().filter_map(|client| of_sink(&name, item(client))).collect();
        let raised = to_raise(&name, Worker::new(1, 2).unwrap(), &known, is_first_start).unwrap();
        raised.into_iter().map(|one| (one.client.to_string(), one.may_create)).collect()
    }

    #[test]
    fn a_worker_takes_over_what_is_its_slot_modulo_the_number_of_workers() {
        let known = ["job.0", "job.1", "job.2", "job.3", "job.5", "other.7", "job.x"];
        let expected = [("job.1", true), ("job.3", false), ("job.5", false)];
        assert_eq!(raised(&known, false), expected.map(|(client, may)| (client.to_owned(), may)));
    }

    #[test]
    fn a_client_is_made_only_at_a_first_start_or_beside_another_one_of_the_sink() {
        for (known, is_first_start, may_create) in [
            (&[][..], false, false),
            (&["job.1"], false, false),
            (&["other.0"], false, false),
            (&["job.0"], false, true),
            (&[], true, true),
        ] {
            assert_eq!(raised(known, is_first_start), [("job.1".to_owned(), may_create)], "{known:?}");
        }
    }

    #[test]
    fn a_forgotten_client_is_none() {
        let name = "job".parse().unwrap();
        assert!(of_sink(&name, item("job.0")).is_some());
        let mut forgotten = item("job.0");
        forgotten.forgotten = true;
        assert!(of_sink(&name, forgotten).is_none());
    }

    #[test]
    fn ids_are_drawn_above_all_that_the_coordinator_has_met_and_forgotten() {
        let id = |last| TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).ok();
        let mut opened = OpenAnswer::new(Epoch::FIRST);
        assert_eq!(newest_of(&opened), None);
        opened.evicted_through = id(1);
        assert_eq!(newest_of(&opened), id(1));
        opened.newest_txn_id = id(2);
        assert_eq!(newest_of(&opened), id(2));
        opened.evicted_through = id(3);
        assert_eq!(newest_of(&opened), id(3));
    }
}
