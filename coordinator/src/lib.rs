//! The Ratified transaction coordinator: an HTTP server that records each transaction's outcome durably.
//!
//! The state machine is in `ratified-core`. This crate adds the HTTP API, group commit, the stores and the cluster.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use ratified_coordinator::{Config, Coordinator};
//!
//! let coordinator = Coordinator::start(Config::local("data")).await?;
//! println!("listening at {}", coordinator.base_url());
//! coordinator.shutdown().await?;
//! # Ok(())
//! # }
//! ```

// A *client* is a named producer of transactions, like Kafka's transactional id. A *partition* is a set of clients with
// its own store (durable storage), state machine and writer. The *writer* is the thread that runs the state machine,
// and the *inbox* is its request queue. Only a cluster has more than one partition.
//
// The path of one request, such as a commit:
//
// 1. Accept. The listener accepts the connection within its limits (`http/listener/`).
// 2. Validate. The dispatcher finds the route, authenticates the caller and checks its permissions. A handler parses
//    the body into a request for the state machine (`http/dispatch.rs`, `http/middleware/`, `http/handlers/`).
// 3. Route. The partition table gives the inbox of the client's partition (`partitions/table.rs`). In a cluster, a
//    request for another node's partition is forwarded to that node (`http/forwarding/`).
// 4. Queue. The request waits in that bounded inbox, where each client has a fair share (`writer/inbox.rs`).
// 5. Apply. The writer applies it to the state machine, adds the changes to a batch, and holds back the response
//    (`writer/pipeline.rs`).
// 6. Sync. The batch is written to the store and synced (`writer/driver.rs`, `store/`).
// 7. Respond. Only then is the response released (`http/handlers/submit.rs`), and the change logged (`telemetry/`).
//
// `coordinator.rs` starts these parts. Start reading there, or at `http/dispatch.rs`.
//
// A module imports only from the rows below its own.
//
//   cli/, main.rs    The binary `ratifyd`, which uses only the crate's public items
//   spi.rs           The public paths of the items that are not meant for applications
//   coordinator.rs   Startup and shutdown
//   http/            The HTTP API
//   ui/              The dashboard's static files
//   migration/       Migrating a store between a data directory and etcd or PostgreSQL
//   backup/          Backups, restores and integrity checks
//   cluster/         Only with etcd: membership, and claiming and releasing partitions
//   partitions/      On every node: loading and running a partition, and the table that routes requests to it
//   error/           Why a coordinator failed to start or stopped
//   writer/          The request queue, group commit and log compaction
//   reload.rs        Reloading tokens and certificates
//   telemetry/       The log, metrics, spans and the overview
//   store/           Durable storage: a local log, etcd or PostgreSQL
//   access/          Authentication, and each caller's permissions and rate limit
//   tls/             TLS for incoming and outgoing connections
//   config/          Configuration keys and their sources
//   systemd.rs       Readiness and watchdog notifications
//   secure_file.rs   Reading token and key files, with a check of their mode
//   clock.rs         Uptime and wall time

mod access;
pub mod backup;
mod clock;
mod cluster;
mod config;
mod coordinator;
mod error;
mod http;
mod migration;
mod partitions;
mod reload;
mod secure_file;
pub mod spi;
mod store;
mod systemd;
mod telemetry;
mod tls;
mod ui;
mod writer;

pub use access::issue_token;
pub use config::{ClientAuth, Config, ConfigError, EtcdConfig, PostgresConfig, StoreKind, TlsVersion};
pub use coordinator::{Coordinator, Handle};
pub use error::{Failure, StartError};
