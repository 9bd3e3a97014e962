//! What must hold in every run of the cluster simulation. Simulated users send requests to the coordinator nodes while
//! faults occur. `history.rs` records what the users have seen, and `responses.rs` checks each new response against
//! that record:
//!
//! 1. Once a transaction's outcome was returned, it never changes, and is never reported as absent.
//! 2. Each opening of a client (like a Kafka `transactional.id`) returns a higher epoch, and none is returned twice.
//! 3. Each response carries the epoch of the node that owns the partition, and that epoch never decreases.
//! 4. A listing of clients is sorted, and has every client that was opened before the listing began.
//! 5. Each response is of the kind that its request expects. In particular, no node reports data loss. A node does that
//!    if a user sends back an owner's epoch (rule 3) that is missing from the partition's stored data.
//!
//! After the faults stop, the cluster must also recover: every outcome can be read again, and reaches the user that
//! polls for commit and abort decisions. `History::is_complete` checks that.
//!
//! A run also fails if a request is forwarded twice (`model/request.rs`), or if an operation on etcd fails for a reason
//! other than fencing or a timeout (`model/node.rs`).

mod history;
mod responses;

pub(crate) use self::history::{History, HistoryAtSend};
