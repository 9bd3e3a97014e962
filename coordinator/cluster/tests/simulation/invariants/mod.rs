//! What must hold in every run of the cluster simulation, as its users observe it. `responses.rs` checks the first five
//! rules against the earlier responses in `history.rs`.
//!
//! 1. A transaction's outcome never changes, and is never reported as absent once it was returned.
//! 2. A client's epoch grows, and no epoch is returned twice.
//! 3. A partition's load number, which is the epoch of its owner, never decreases.
//! 4. A listing of clients is sorted, and has every client that was opened before the listing began.
//! 5. Each response is of the kind that its request expects. In particular, no owner reports data loss. It would do so
//!    if a request carried a load number from an earlier response, and the partition had no record of that number.
//! 6. After the faults stop, every outcome can be read again, and reaches the user that polls for decisions
//!    (`history.rs`).
//!
//! A run also fails if a request is forwarded twice (`model/request.rs`), or if an operation on etcd fails for a reason
//! other than fencing or a timeout (`model/node.rs`).

mod history;
mod responses;

pub(crate) use self::history::{History, HistoryAtSend};
