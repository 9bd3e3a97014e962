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
    defect::{Fault, tamper},
    early_truncation::{CutsFirst, cut},
    incomplete_batch::TakesIncomplete,
};
