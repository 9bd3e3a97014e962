//! An exactly-once sink and a source for Apache Pulsar. Jobs use them through the `pulsar` feature of `ratified`.
//!
//! After a lost response, Pulsar cannot tell a client whether its transaction committed or timed out. The sink
//! therefore commits a marker with each transaction, and a restarted job reads it.
//!
//! ```no_run
//! use ratified::prelude::*;
//!
//! #[derive(serde::Deserialize, serde::Serialize)]
//! struct Order { customer: String, cents: i64 }
//!
//! # async fn run() -> Result<(), BoxError> {
//! let pulsar = Pulsar::new("pulsar://127.0.0.1:6650", "http://127.0.0.1:8080")?;
//! Job::named("large-orders")
//!     .source(PulsarSource::<Order>::json(&pulsar, "orders")?)
//!     .filter(|order| order.cents > 10_000)
//!     .sink(PulsarSink::json(&pulsar, "large-orders")?.key(|order: &Order| order.customer.clone()))
//!     .dead_letters(FileSink::json("rejects"))
//!     .state_dir("large-orders.state")
//!     .run()
//!     .await?;
//! # Ok(())
//! # }
//! ```

mod admin;
mod cluster;
mod error;
mod lock;
mod message;
mod schema;
mod sink;
mod source;
mod topic;
mod wire;

pub use self::{
    cluster::Pulsar,
    message::PulsarMessage,
    schema::PulsarSchema,
    sink::{Hashing, PulsarSink},
    source::{PulsarEvent, PulsarSource, PulsarStart},
    wire::batch::Compression,
};

/// What other crates of this project and its tests need. Nothing here is promised.
pub mod spi {
    pub use crate::{
        sink::{PulsarTransaction, PulsarTuning},
        source::{PulsarPosition, PulsarRecord},
    };
}
