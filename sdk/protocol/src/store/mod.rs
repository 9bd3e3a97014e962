//! The identity of a coordinator's store, by which both sides detect that the store was replaced or rolled back.
//!
//! The *store* is the coordinator's database. It counts its *loads*, like Raft terms: one for each start of a
//! coordinator, or in a cluster for each new owner of a partition. Each load also gets a random nonce, which reveals a
//! rollback after which the count has caught up again.
//!
//! 1. Each response carries the store's id and load count (`id.rs`), and a random nonce of that load (`load_nonce.rs`).
//! 2. The client sends both back with its next requests.
//! 3. A store whose history lacks that load rejects the request. A client that sees the count decrease stops.

mod id;
mod load_nonce;

pub use self::{
    id::{LoadCounts, MAX_PARTITIONS, StoreId},
    load_nonce::{KNOWN_HEADER, KnownStore, LOAD_HEADER, LoadNonce, STORE_HEADER},
};
