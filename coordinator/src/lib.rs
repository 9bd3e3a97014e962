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
mod failure;
mod files;
mod http;
mod log;
mod metrics;
pub mod moving;
mod notify;
mod reload;
mod signature;
mod spans;
pub mod store;
mod tls;
mod ui;
pub mod writer;

pub use access::{check_files, issue_token};
pub use clock::{Clock, SystemClock};
pub use cluster::ClusterError;
pub use config::{
    ClientAuth, Config, ConfigError, EtcdConfig, Periods, PostgresConfig, ServerName, ServerNameError, Sources,
    StoreKind, TlsVersion,
};
pub use coordinator::{Coordinator, Handle};
pub use failure::{Failure, StartError};
pub use http::{Frontend, OPENAPI};
pub use log::{LogFormat, flush_log, log_to_stderr, say_last};
pub use notify::Supervisor;
pub use reload::Reloader;
