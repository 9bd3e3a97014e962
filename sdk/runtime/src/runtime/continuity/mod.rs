//! Keeps a job's position and its destination in step: one writer at a time, and every commit on top of its predecessor.
//!
//! The coordinator alone cannot do this. A second copy of the job may have another coordinator, and a destination can be
//! restored without it. So each commit names its predecessor ([`Lineage`]), and the destination holds a few
//! [records](records) of its own. `docs/internals/continuity.md` explains the protocol.

mod announce;
mod claim;
mod engine;
mod guard;
mod heads;
mod inspect;
mod lineage;
mod notes;
mod opening;
mod process;
mod publish;
mod record;
mod recorded;
mod records;
mod repair;
mod takeover;

pub use self::lineage::{Action, EarlierDestination};
pub(crate) use self::{
    guard::{BEHIND, Guard},
    heads::{Condition, Tenure},
    inspect::{Inspection, Inspector, Published},
    lineage::Lineage,
    notes::Notes,
    opening::LACKS_CLAIMS,
    process::Liveness,
    publish::WATCH_PERIOD,
    repair::{Repair, Unchanged, open_from_destination, remembers_other_store},
    takeover::{Imported, lacks_state},
};
