//! A log in NATS JetStream: a stream for each topic, a subject for each lane.
//!
//! A client's lane is the subject `ratified.<topic>.l.<client>`, and a named consumer's is
//! `ratified.<topic>.c.<consumer>`.

// The implementation is in `log/nats/`, beside the local log.
pub use super::log::nats::{Durability, DurabilityError, NatsLog, NatsLogBuilder, NatsTopic, NatsTopicError};
