//! The Ratified transaction coordinator: HTTP in, durable store out, all rules in `ratified-core` between them.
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

mod access;
pub mod backup;
mod clock;
mod cluster;
mod config;
mod coordinator;
mod deprecated;
mod error;
mod http;
pub mod migration;
mod partitions;
mod reload;
mod secure_file;
pub mod store;
mod systemd;
mod telemetry;
mod tls;
mod ui;
pub mod writer;

pub use access::{check_files, issue_token};
pub use clock::{Clock, SystemClock};
pub use config::{
    ClientAuth, Config, ConfigError, EtcdConfig, Periods, PostgresConfig, ServerName, ServerNameError, Sources,
    StoreKind, TlsVersion,
};
pub use coordinator::{Coordinator, Handle};
#[cfg_attr(not(released_paths), doc(hidden))]
pub use deprecated::moving;
pub use error::{ClusterError, Failure, StartError};
pub use http::{Frontend, OPENAPI};
pub use reload::Reloader;
pub use systemd::Supervisor;
pub use telemetry::log::{LogFormat, flush_log, log_to_stderr, say_last};
