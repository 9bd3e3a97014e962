//! Chooses the clients that a stream engine's worker opens, and extracts the input of recovery from the responses.
//!
//! A sink has one client at the coordinator for each *slot* (worker index), named `<sink>.<slot>`. After a scale-down,
//! worker i of P also takes over every slot that equals i modulo P, and finishes its transactions.

use ratified_protocol::{CheckpointId, ClientItem, ClientName, IdError, OpenResponse, Txn, TxnId, TxnState};

use super::open::{ClientProgress, PreparedTxnOrigin, SnapshotShare};
use crate::{
    commit::policy::{SinkName, Worker},
    connector::Slot,
};

/// The transaction label that identifies one submission of an engine's job across its restarts.
pub const RUN_LABEL: &str = "run";

/// A client to open. Opening raises its epoch, which fences its previous owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientToOpen {
    /// The client's name.
    pub client: ClientName,
    /// The worker index in that name.
    pub slot: Slot,
    /// Whether the coordinator may create the client if it does not exist.
    pub may_create: bool,
}

/// Returns a listed client with its slot. `None` if it belongs to another sink, or only its tombstone is left.
pub fn filter_sink_client(name: &SinkName, item: ClientItem) -> Option<(Slot, ClientItem)> {
    let slot = name.slot_of(&item.client_name)?;
    (!item.forgotten).then_some((slot, item))
}

/// Returns the clients that `worker` opens: its own first, and then its share of those of removed workers. `known` has
/// the sink's clients that the coordinator lists.
///
/// Only the worker's own client may be created, and only at a first start or if the sink has another client. Otherwise
/// a coordinator that knows none of the sink's clients has lost its state.
///
/// # Errors
/// Never fails for a parsed sink name, whose length limit allows for any slot.
pub fn clients_to_open(
    name: &SinkName,
    worker: Worker,
    known: &[(Slot, ClientItem)],
    is_first_start: bool,
) -> Result<Vec<ClientToOpen>, IdError> {
    let own = name.client(worker.slot())?;
    let others = || known.iter().filter(|(_, item)| item.client_name != own);
    let may_create = is_first_start || others().next().is_some();
    let mut to_open = vec![ClientToOpen { client: own.clone(), slot: worker.slot(), may_create }];
    for (slot, item) in others() {
        if worker.owns(*slot) {
            to_open.push(ClientToOpen { client: item.client_name.clone(), slot: *slot, may_create: false });
        }
    }
    Ok(to_open)
}

impl SnapshotShare {
    /// Returns whether `worker` has all snapshots of a restored checkpoint, or only some.
    pub const fn of(worker: Worker) -> Self {
        if worker.is_alone() { Self::Whole } else { Self::Part }
    }
}

impl PreparedTxnOrigin {
    /// Extracts the client and run of a prepared transaction. Returns `None` if it belongs to another sink.
    pub fn of(name: &SinkName, txn: Txn) -> Option<Self> {
        name.slot_of(&txn.client_name)?;
        let run = txn.labels.as_ref().and_then(|labels| labels.as_map().get(RUN_LABEL).cloned());
        Some(Self { client: txn.client_name, run })
    }
}

impl ClientProgress {
    /// Extracts the last commit from an entry in the coordinator's list of clients.
    pub fn of(item: &ClientItem) -> Self {
        Self {
            client: item.client_name.clone(),
            last_committed: item.last_committed.as_ref().map(|last| last.txn_id),
            committed: item.last_committed.as_ref().map(|last| last.checkpoint_id),
        }
    }
}

/// Returns the greatest transaction id that the coordinator has seen for the opened client. New ids must be greater.
pub fn newest_known_id(opened: &OpenResponse) -> Option<TxnId> {
    opened.newest_txn_id.max(opened.evicted_through)
}

/// Returns the id, state and checkpoint of each transaction. A transaction in a state that this release does not know
/// is omitted, so recovery leaves it alone.
pub fn unfinished_states(txns: &[Txn]) -> Vec<(TxnId, TxnState, Option<CheckpointId>)> {
    txns.iter().filter_map(|txn| Some((txn.txn_id, txn.state.known()?, txn.checkpoint_id))).collect()
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Epoch;

    use super::*;

    fn item(client: &str) -> ClientItem {
        ClientItem::new(client.parse().unwrap(), Epoch::new(1))
    }

    /// Returns the name and `may_create` of each client that worker 1 of 2 opens.
    fn opened_clients(known: &[&str], is_first_start: bool) -> Vec<(String, bool)> {
        let name: SinkName = "job".parse().unwrap();
        let known: Vec<_> = known.iter().filter_map(|client| filter_sink_client(&name, item(client))).collect();
        let to_open = clients_to_open(&name, Worker::new(1, 2).unwrap(), &known, is_first_start).unwrap();
        to_open.into_iter().map(|entry| (entry.client.to_string(), entry.may_create)).collect()
    }

    #[test]
    fn a_worker_takes_over_the_slots_equal_to_its_index_modulo_the_parallelism() {
        let known = ["job.0", "job.1", "job.2", "job.3", "job.5", "other.7", "job.x"];
        let expected = [("job.1", true), ("job.3", false), ("job.5", false)];
        assert_eq!(opened_clients(&known, false), expected.map(|(client, may_create)| (client.to_owned(), may_create)));
    }

    #[test]
    fn a_client_is_created_only_at_a_first_start_or_if_the_sink_has_another_client() {
        for (known, is_first_start, may_create) in [
            (&[][..], false, false),
            (&["job.1"], false, false),
            (&["other.0"], false, false),
            (&["job.0"], false, true),
            (&[], true, true),
        ] {
            assert_eq!(opened_clients(known, is_first_start), [("job.1".to_owned(), may_create)], "{known:?}");
        }
    }

    #[test]
    fn a_forgotten_client_is_ignored() {
        let name = "job".parse().unwrap();
        assert!(filter_sink_client(&name, item("job.0")).is_some());
        let mut forgotten = item("job.0");
        forgotten.forgotten = true;
        assert!(filter_sink_client(&name, forgotten).is_none());
    }

    #[test]
    fn the_newest_id_covers_both_begun_and_evicted_transactions() {
        let id = |last| TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).ok();
        let mut opened = OpenResponse::new(Epoch::FIRST);
        assert_eq!(newest_known_id(&opened), None);
        opened.evicted_through = id(1);
        assert_eq!(newest_known_id(&opened), id(1));
        opened.newest_txn_id = id(2);
        assert_eq!(newest_known_id(&opened), id(2));
        opened.evicted_through = id(3);
        assert_eq!(newest_known_id(&opened), id(3));
    }
}
