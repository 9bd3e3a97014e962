//! Paths of earlier releases. They keep compiling, and are hidden from the documentation.

#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::{
    compaction::FoldLimits,
    etcd::Fault,
    machine::{Exchange, Landed, Machine, Next, Progress, Stop},
    ownership::Hold,
};

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod announce {
    pub use crate::membership::Announcing;
}

/// Use [`crate::log`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod append {
    pub use crate::log::{Appended, Appending};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod assign {
    pub use crate::ownership::{Act, Own, assign, holder};
}

/// Use [`crate::limits`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod bounds {
    pub use crate::limits::{
        CELL_PAGE, LOG_PAGE, MAP_PAGE, MAX_ENTRY_BYTES, MAX_FOLD_BYTES, MAX_LOADS_AT_ONCE, MAX_MEMBERS,
        MAX_TXN_OPERATIONS, MIN_ENTRY_BYTES, PAGE_BYTES,
    };
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod claim {
    pub use crate::ownership::{Claimed, Claiming};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod confirm {
    pub use crate::ownership::Confirming;
}

/// Use [`crate::machine`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod exchange {
    pub use crate::machine::{Exchange, Landed, Machine, Next, Progress, Stop};
}

/// Use [`crate::etcd`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod fault {
    pub use crate::etcd::{Fault, Verdict};
}

/// Use [`crate::compaction`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod fold {
    pub use crate::compaction::{Folded, Folding};
}

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod found {
    pub use crate::membership::{Founding, Probing, SetState};
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod hold {
    pub use crate::ownership::Hold;
}

/// Use [`crate::etcd::discovery`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod identity {
    pub use crate::etcd::discovery::{Choice, Sighting, choose, successor};
}

/// Use [`crate::schema`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod keys {
    pub use crate::schema::{Keys, MAX_PREFIX_CHARS, NodeId, PrefixError, Seq};
}

/// Use [`crate::etcd`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod kv {
    pub use crate::etcd::{Answer, Compare, Found, KeyRange, LeaseId, Op, OpResult, Revision, Txn};
}

/// Use [`crate::log`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod load {
    pub use crate::log::{Loaded, Loading};
}

/// Use [`crate::migration`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod moving {
    pub use crate::migration::{Emptying, Occupied, Oversized, Settling, check_vacant, claims_of, fill};
}

/// Use [`crate::schema`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod records {
    pub use crate::schema::{
        Batch, Cell, Change, Claim, ClusterState, Damage, Entry, EntryError, Folds, Home, Layout, Member, Meta, Part,
        Record, Seen, Tenure, encode_batch, home_key,
    };
}

/// Use [`crate::ownership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod release {
    pub use crate::ownership::Releasing;
}

/// Use [`crate::routing`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod route {
    pub use crate::routing::{
        Cursors, CursorsError, Fitted, Heard, Listed, MAX_DECISIONS, Mark, MarkError, Owner, Paged, Parts, Place,
        Places, Ranked, Refusal, Step, Way, acted, fit, merge, named, overview, page_size, ranked, whom,
    };
}

/// Use [`crate::membership`].
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod view {
    pub use crate::membership::{Looking, View};
}
