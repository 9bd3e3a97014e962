//! What goes wrong in a run of the cluster simulation.
//!
//! Every run has the faults of `environment.rs`, which the protocol must survive. A run may also have one *planted
//! defect*: a deliberate bug in the simulated coordinators, which an invariant must detect. `defect.rs` lists them. Two
//! of them wrap a real operation, and are implemented in `early_truncation.rs` and `incomplete_batch.rs`.

mod defect;
mod early_truncation;
mod environment;
mod incomplete_batch;

pub(crate) use self::{
    defect::{Defect, apply_defect},
    early_truncation::{EarlyTruncation, truncation_txn},
    incomplete_batch::IncompleteBatchLoad,
};
