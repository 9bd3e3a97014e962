//! etcd's key-value API as plain data. The coordinator sends these requests; nothing here does I/O.
//!
//! - `kv.rs`: transactions and their responses.
//! - `error.rs`: etcd's errors, and which of them can be retried.
//! - `page_size.rs`: how many keys to read at once.
//! - `discovery.rs`: which etcd cluster to use if the endpoints belong to different ones.

pub mod discovery;
mod error;
mod kv;
mod page_size;

pub(crate) use self::page_size::PageSize;
pub use self::{
    error::{ErrorClass, EtcdError},
    kv::{Compare, KeyRange, LeaseId, Op, OpResult, RangeResult, Revision, Txn, TxnResponse},
};
