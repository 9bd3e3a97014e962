//! Stores a topic's log in NATS JetStream, with one stream for each topic.
//!
//! Each client and each named consumer writes its own sequence of messages, called its lane. A client's lane is the
//! subject `ratified.<topic>.l.<client>`, and a named consumer's is `ratified.<topic>.c.<consumer>`.

// The implementation is in `log/nats/`, beside the local log.
pub use super::log::nats::{Durability, NatsLog, NatsLogBuilder};
