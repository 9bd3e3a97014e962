//! Migrates a store, which is all of a coordinator's data, into etcd or out of it.
//!
//! An import has these steps:
//!
//! 1. Check that the target key prefix in etcd holds no data that is still needed (`check_target.rs`).
//! 2. Delete what an earlier migration left there (`reset.rs`).
//! 3. Take ownership of every partition by writing its *claim*, the etcd value that names the owner. Then write the
//!    partition's data (`import.rs`). Each write is conditional on the claim.
//! 4. Mark the cluster as ready, on condition that all claims are unchanged (`finish.rs`). This fails if another
//!    process has taken a partition in the meantime.
//!
//! An export claims and reads every partition, and then marks the cluster as moved, on the same condition.
//!
//! This module has only the individual steps. The coordinator's own `migration` module runs them in order. They do no
//! I/O: `command` returns the next etcd transaction to send, and `handle_response` takes the response.

mod check_target;
mod finish;
mod import;
mod reset;

pub use self::{
    check_target::{Occupied, check_vacant},
    finish::{FinishMigration, tokens_for_nonce},
    import::{OutcomesTooLarge, import_records},
    reset::ResetCluster,
};
