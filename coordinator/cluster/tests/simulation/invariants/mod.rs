//! What must hold in every run, as the users observe it. `responses.rs` checks the first five against `history.rs`.
//!
//! 1. An outcome never changes, and is never reported as absent once it was returned.
//! 2. A client's epoch grows, and no epoch is returned twice.
//! 3. A partition's load number never decreases.
//! 4. A listing is sorted, and has every client that was opened before it began.
//! 5. Each response fits its request. In particular, the store never rejects a load number that it has returned.
//! 6. After the faults stop, every outcome can be read again and reaches the participant (`history.rs`).
//!
//! A run also fails if a request is forwarded twice (`model/request.rs`), or if a machine fails for a reason other than
//! fencing or a timeout (`model/node.rs`).

mod history;
mod responses;

pub(crate) use self::history::{History, HistoryAtSend};
