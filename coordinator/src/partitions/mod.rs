//! The partitions that this process serves. Every coordinator uses this module, with or without a cluster.
//!
//! A *partition* is a set of clients (named producers of transactions) with its own store and state machine. Its
//! *writer* is the thread that runs the state machine, and takes requests from a queue, the *inbox*.
//!
//! A store in a data directory or in PostgreSQL is one partition, which this process always serves. A store in etcd has
//! several, and `cluster/` decides which of them this process serves.
//!
//! 1. The partition's thread registers in the partition table, which marks the partition as loading (`table.rs`).
//! 2. It loads the store, starts the writer, and publishes the writer's inbox in the table (`run.rs`).
//! 3. The HTTP layer looks up each request's partition in the table and submits the request to that inbox.
//! 4. Each response carries headers that identify the store and its current *load*, which is one start on that store
//!    (`store_headers.rs`).

mod run;
mod store_headers;
mod table;

pub(crate) use run::run_partition;
pub(crate) use table::{ClusterObservation, PartitionRoute, PartitionTable, RouteRegistration, ServingPartition};
