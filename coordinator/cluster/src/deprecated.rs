//! Re-exports items under the names and module paths of earlier releases, so that code which uses those still compiles.
//!
//! They are hidden from the documentation, unless it is built with `--cfg released_paths`.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ratified_protocol::{DecisionsAnswer, LoadNonce};

use crate::{
    compaction::{CompactLog, CompactionThresholds, FinishedCompaction},
    etcd::{ErrorClass, EtcdError, KeyRange, TxnResponse},
    log::{Appended, Log},
    machine::{Driver, MachineError, NextAction},
    membership::View,
    ownership::{ClaimPartition, FencingToken, ReleasePartition},
    partition::{Partition, Partitions},
    routing::{Cursors, ForwardFailure, PartitionLocation, PartitionPageTokens, RequestRouter, RoutingError},
    schema::{Cell, Claim, Keys, Layout, NodeId, Placement, Seq, Stored},
};

#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::{
    compaction::CompactionThresholds as FoldLimits,
    etcd::EtcdError as Fault,
    machine::{
        Driver as Exchange, Machine, MachineError as Stop, NextAction as Next, Progress, WriteApplied as Landed,
    },
    ownership::FencingToken as Hold,
};

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod announce {
    pub use crate::membership::RegisterMember as Announcing;
}

/// Use [`crate::log`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod append {
    pub use crate::log::{AppendBatch as Appending, Appended};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod assign {
    pub use crate::ownership::{LocalNode as Own, OwnershipChange as Act, assign, owner_of as holder};
}

/// Use [`crate::limits`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod bounds {
    pub use crate::limits::{
        CELL_PAGE, LOG_PAGE, MAP_PAGE, MAX_COMPACTION_TXN_BYTES as MAX_FOLD_BYTES, MAX_ENTRY_BYTES, MAX_LOADS_AT_ONCE,
        MAX_MEMBERS, MAX_TXN_OPERATIONS, MIN_ENTRY_BYTES, PAGE_BYTES,
    };
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod claim {
    pub use crate::ownership::{ClaimPartition as Claiming, ClaimResult as Claimed};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod confirm {
    pub use crate::ownership::ConfirmOwnership as Confirming;
}

/// Use [`crate::machine`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod exchange {
    pub use crate::machine::{
        Driver as Exchange, Machine, MachineError as Stop, NextAction as Next, Progress, WriteApplied as Landed,
    };
}

/// Use [`crate::etcd`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod fault {
    pub use crate::etcd::{ErrorClass as Verdict, EtcdError as Fault};
}

/// Use [`crate::compaction`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod fold {
    pub use crate::compaction::{CompactLog as Folding, FinishedCompaction as Folded};
}

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod found {
    pub use crate::membership::{BootstrapCluster as Founding, ProbeCompares as Probing, SetState};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod hold {
    pub use crate::ownership::FencingToken as Hold;
}

/// Use [`crate::etcd::discovery`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod identity {
    pub use crate::etcd::discovery::{Choice, EndpointObservation as Sighting, choose, successor};
}

/// Use [`crate::schema`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod keys {
    pub use crate::schema::{Keys, MAX_PREFIX_CHARS, NodeId, PrefixError, Seq};
}

/// Use [`crate::etcd`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod kv {
    pub use crate::etcd::{
        Compare, KeyRange, LeaseId, Op, OpResult, RangeResult as Found, Revision, Txn, TxnResponse as Answer,
    };
}

/// Use [`crate::log`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod load {
    pub use crate::log::{LoadPartition as Loading, Loaded};
}

/// Use [`crate::migration`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod moving {
    pub use crate::migration::{
        FinishMigration as Settling, Occupied, OutcomesTooLarge as Oversized, ResetCluster as Emptying, check_vacant,
        import_records as fill, tokens_for_nonce as claims_of,
    };
}

/// Use [`crate::schema`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod records {
    pub use crate::schema::{
        Batch, Cell, Change, Claim, ClaimState as Tenure, ClusterState, CompactionState as Folds,
        CorruptRecord as Damage, Entry, EntryError, Layout, Member, Meta, Part, Placement as Home, Record,
        Stored as Seen, encode_batch, map_key as home_key,
    };
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod release {
    pub use crate::ownership::ReleasePartition as Releasing;
}

/// Use [`crate::routing`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod route {
    pub use crate::routing::{
        Cursors, CursorsError, ForwardFailure as Heard, ListPosition as Mark, Listed, MAX_DECISIONS, Owner,
        PageAllocation as Fitted, PageTokenError as MarkError, Paged, PartitionLocation as Place,
        PartitionPageTokens as Places, Ranked, RequestRouter as Way, RoutingError as Refusal, RoutingStep as Step,
        SplitBatch as Parts, allocate_page as fit, forwarding_target as named, merge_by_name as merge,
        merge_by_rank as ranked, merge_overviews as overview, merge_participant_responses as acted, page_size,
        target_partition as whom,
    };
}

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod view {
    pub use crate::membership::{ReadView as Looking, View};
}

impl TxnResponse {
    /// The former name of [`Self::key_values`].
    #[deprecated(since = "0.8.0", note = "use `key_values`")]
    pub fn found(&self, place: usize) -> &[(Bytes, Bytes)] {
        self.key_values(place)
    }
}

impl KeyRange {
    /// The former name of [`Self::after`].
    #[deprecated(since = "0.8.0", note = "use `after`")]
    #[must_use]
    pub fn behind(&self, seen: &[u8]) -> Self {
        self.after(seen)
    }
}

impl EtcdError {
    /// The former name of [`Self::classify`].
    #[deprecated(since = "0.8.0", note = "use `classify`")]
    pub fn verdict(&self) -> ErrorClass {
        self.classify()
    }
}

impl Partitions {
    /// The former name of [`Self::MAX`].
    #[deprecated(since = "0.8.0", note = "use `MAX`")]
    pub const MOST: Self = Self::MAX;
}

impl Keys {
    /// The former name of [`Self::compaction_state`].
    #[deprecated(since = "0.8.0", note = "use `compaction_state`")]
    pub fn fold(&self, partition: Partition) -> Bytes {
        self.compaction_state(partition)
    }

    /// The former name of [`Self::parse_entry`].
    #[deprecated(since = "0.8.0", note = "use `parse_entry`")]
    pub fn entry_of(&self, partition: Partition, key: &[u8]) -> Option<Seq> {
        self.parse_entry(partition, key)
    }

    /// The former name of [`Self::parse_record`].
    #[deprecated(since = "0.8.0", note = "use `parse_record`")]
    pub fn record_of(&self, partition: Partition, key: &Bytes) -> Option<Bytes> {
        self.parse_record(partition, key)
    }
}

impl Layout {
    /// The former name of [`Self::placement`].
    #[deprecated(since = "0.8.0", note = "use `placement`")]
    pub fn home(self, key: &[u8]) -> Placement<'_> {
        self.placement(key)
    }
}

impl Cell {
    /// The former name of [`Self::is_cell_key`].
    #[deprecated(since = "0.8.0", note = "use `is_cell_key`")]
    pub fn is_at(key: &[u8]) -> bool {
        Self::is_cell_key(key)
    }
}

impl<M: Machine> Driver<M> {
    /// The former name of [`Self::handle_response`].
    #[deprecated(since = "0.8.0", note = "use `handle_response`")]
    pub fn heard(
        &mut self,
        now: Duration,
        heard: Result<TxnResponse, EtcdError>,
    ) -> Result<NextAction<M::Done>, MachineError> {
        self.handle_response(now, heard)
    }
}

impl ClaimPartition {
    /// The former name of [`Self::for_maintenance`].
    #[deprecated(since = "0.8.0", note = "use `for_maintenance`")]
    pub fn by_stranger(keys: Keys, view: &View, partition: Partition, claim: Claim) -> Self {
        Self::for_maintenance(keys, view, partition, claim)
    }
}

impl ReleasePartition {
    /// The former name of [`Self::from_view`].
    #[deprecated(since = "0.8.0", note = "use `from_view`")]
    pub fn seen(keys: Keys, partition: Partition, claim: Stored<Claim>, nonce: LoadNonce) -> Self {
        Self::from_view(keys, partition, claim, nonce)
    }
}

impl CompactLog {
    /// The former name of [`Self::remaining_keys`].
    #[deprecated(since = "0.8.0", note = "use `remaining_keys`")]
    pub fn left(&self) -> usize {
        self.remaining_keys()
    }
}

impl Log {
    /// The former name of [`Self::start_compaction`].
    #[deprecated(since = "0.8.0", note = "use `start_compaction`")]
    pub fn fold(&self, hold: FencingToken) -> Option<CompactLog> {
        self.start_compaction(hold)
    }

    /// The former name of [`Self::finish_compaction`].
    #[deprecated(since = "0.8.0", note = "use `finish_compaction`")]
    pub fn folded(&mut self, folded: FinishedCompaction) {
        self.finish_compaction(folded)
    }

    /// The former name of [`Self::finish_append`].
    #[deprecated(since = "0.8.0", note = "use `finish_append`")]
    pub fn appended(&mut self, appended: Appended) {
        self.finish_append(appended)
    }

    /// The former name of [`Self::needs_compaction`].
    #[deprecated(since = "0.8.0", note = "use `needs_compaction`")]
    pub fn wants_fold(&self, limits: &CompactionThresholds) -> bool {
        self.needs_compaction(limits)
    }

    /// The former name of [`Self::uncompacted_bytes`].
    #[deprecated(since = "0.8.0", note = "use `uncompacted_bytes`")]
    pub const fn unfolded_bytes(&self) -> usize {
        self.uncompacted_bytes()
    }

    /// The former name of [`Self::must_wait_for_compaction`].
    #[deprecated(since = "0.8.0", note = "use `must_wait_for_compaction`")]
    pub fn must_wait(&self, limits: &CompactionThresholds) -> bool {
        self.must_wait_for_compaction(limits)
    }
}

impl RequestRouter {
    /// The former name of [`Self::on_forward_failure`].
    #[deprecated(since = "0.8.0", note = "use `on_forward_failure`")]
    pub fn heard(&mut self, heard: ForwardFailure) -> Option<RoutingError> {
        self.on_forward_failure(heard)
    }
}

impl View {
    /// The former name of [`Self::locate`].
    #[deprecated(since = "0.8.0", note = "use `locate`")]
    pub fn place(&self, partition: Partition, me: NodeId) -> PartitionLocation {
        self.locate(partition, me)
    }
}

impl PartitionPageTokens {
    /// The former name of [`Self::advance`].
    #[deprecated(since = "0.8.0", note = "use `advance`")]
    pub fn go_on(&mut self, partition: Partition, place: Option<String>) {
        self.advance(partition, place)
    }
}

impl Cursors {
    /// The former name of [`Self::merge_decisions`].
    #[deprecated(since = "0.8.0", note = "use `merge_decisions`")]
    #[must_use]
    pub fn gather(self, answers: BTreeMap<Partition, DecisionsAnswer>, turn: usize) -> DecisionsAnswer {
        self.merge_decisions(answers, turn)
    }
}
