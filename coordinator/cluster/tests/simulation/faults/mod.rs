//! What goes wrong in a run.
//!
//! Every run has the faults of `environment.rs`, which the protocol must survive. A run may also have one *defect*: a
//! deliberate bug in the nodes, which an invariant must detect. `defect.rs` lists them. Two need a machine of their
//! own, in `early_truncation.rs` and `incomplete_batch.rs`.

mod defect;
mod early_truncation;
mod environment;
mod incomplete_batch;

pub(crate) use self::{
    defect::{Defect, apply_defect},
    early_truncation::{EarlyTruncation, truncation_txn},
    incomplete_batch::IncompleteBatchLoad,
};
