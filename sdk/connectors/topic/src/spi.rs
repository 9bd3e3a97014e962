//! What the connectors of this project and its tests need besides the public API. **Nothing here is promised.**

pub use ratified_topic_core::Position;

#[cfg(feature = "nats")]
pub use crate::log::nats::{DurabilityError, NatsTopic, NatsTopicError};
pub use crate::{
    log::{AppendError, Bounds, Consumed, LaneName, ReadFrame},
    sink::{TopicCommitter, TopicHandle, TopicWriter},
};
