//! An exactly-once Kafka sink and source. Consumers only need `isolation.level=read_committed`.
//!
//! [`KafkaSource`] reads committed records from the position in the job's last commit. It stops if records are missing.
//! [`KafkaGroup`] shares the partitions among the running copies of a job, and needs a shared coordinator. To replace
//! an existing consumer, stop it and use [`KafkaSource::adopt_group`].
//!
//! # The sink
//!
//! ```no_run
//! # use ratified_kafka::{Brokers, KafkaError, KafkaRecord, KafkaSink};
//! # fn main() -> Result<(), KafkaError> {
//! let brokers = Brokers::new("kafka-1:9092,kafka-2:9092")?.set("compression.type", "lz4")?;
//! let sink = KafkaSink::builder(brokers, ["orders", "refunds"]).build()?;
//! let order = KafkaRecord::new("orders", r#"{"id":7}"#).key("7").header("source", "shop");
//! # let _ = (sink, order); Ok(()) }
//! ```
//!
//! In a job, [`KafkaSink`] writes each checkpoint's rows and a commit marker in one Kafka transaction, whose commit is
//! the decision. If the brokers abort it after `transaction.timeout.ms`, the job reads the checkpoint again.
//!
//! An engine cannot read a completed checkpoint again, so there the sink [stages](Staging) rows outside any Kafka
//! transaction. After the commit decision, one short Kafka transaction publishes them:
//!
//! | Call | Effect |
//! |---|---|
//! | `begin` | Writes a begin note to `ratified.markers` |
//! | `write`, `pre_commit` | Validates each record against its topic's settings, chooses its partition and stages it |
//! | `commit` | Publishes the rows, in order, together with a commit marker |
//! | Repeated `commit` | Fences the client's other committers, reads the marker, and publishes only if that is still needed |
//! | `abort` | Records the abort and removes the note |
//!
//! Never empty or recreate `ratified.markers` while a job may restart, and retain staged rows for longer than any
//! outage. If either is lost, the job stops with an error.
//!
//! # Features
//!
//! librdkafka is built from source and needs a C compiler. gzip, snappy, lz4 and zstd are always included.
//!
//! In the crate `ratified`, the features for security have the prefix `kafka-`, as in `kafka-tls`.
//!
//! | Feature | Adds |
//! |---|---|
//! | `avro` | Avro and JSON with a Schema Registry |
//! | `tls` | TLS, SCRAM and [OAUTHBEARER](Brokers::oauth), with the system's OpenSSL |
//! | `tls-vendored` | The same, with OpenSSL built from source |
//! | `gssapi` | Kerberos |
//! | `oidc` | `sasl.oauthbearer.method=oidc`, with the system's libcurl |
//!
//! `docs/connectors/kafka.md` covers topic settings and ACLs.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod attempts;
mod connection;
mod debug_log;
mod departures;
mod ends;
mod eof;
mod events;
mod failure;
mod ffi;
mod group;
mod job;
mod login;
mod members;
mod mutex;
mod oauth;
#[cfg(feature = "avro")]
mod registry;
mod shared;
mod sink;
mod source;

#[cfg(feature = "avro")]
pub use self::registry::{RegistrySchema, SchemaRegistry};
pub use self::{
    connection::{Brokers, DEFAULT_TIMEOUT, KafkaError, MAX_TIMEOUT},
    group::KafkaGroup,
    oauth::OAuthToken,
    sink::{
        DEFAULT_MAX_TRANSACTION_BYTES, DEFAULT_MIN_RETENTION, DEFAULT_PREFIX, DEFAULT_TRANSACTION_TIMEOUT,
        KEPT_COMMITS, KafkaRecord, KafkaSink, KafkaSinkBuilder, KafkaTypedSink, MAX_HEADERS, MAX_PREFIX_CHARS,
        MAX_SINK_NAME_CHARS, MAX_TOPIC_CHARS, MAX_TOPICS, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_TIMEOUT,
        ORIGINAL_TIMESTAMP_HEADER, Staging,
    },
    source::{
        DEFAULT_DISCOVERY, KafkaEvent, KafkaJson, KafkaMessage, KafkaSource, KafkaTyped, MAX_DISCOVERY,
        MAX_GROUP_CHARS, MAX_SPLIT_PARTITIONS, StartAt,
    },
};

/// What other crates of this project and its tests need. Nothing here is promised.
pub mod spi {
    pub use crate::{
        sink::{KafkaCommitter, KafkaHandle, KafkaStep, KafkaTuning, KafkaTypedWriter, KafkaWriter},
        source::{JsonMessage, KafkaPosition, TypedMessage},
    };
}
