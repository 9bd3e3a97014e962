//! Migrates a store, which is all of a coordinator's data, into etcd or out of it.
//!
//! An import has these steps. An export claims and reads the partitions, then takes the last step.
//!
//! 1. Check that the prefix holds no data that is still needed (`check_target.rs`).
//! 2. Delete what an earlier migration left there (`reset.rs`).
//! 3. Claim every partition with one nonce, and write its records (`import.rs`). Each write compares its claim.
//! 4. Update the cluster's metadata, comparing all claims (`finish.rs`). This fails if a node or another migration has
//!    claimed a partition since it was read or written.
//!
//! The *prefix* is the etcd key prefix that holds a cluster's data. To *claim* a partition is to write the etcd value
//! that names its owner, which fences the previous owner. The *nonce* is a random value that identifies this
//! migration's claims.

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
