//! Copies purchases from one Kafka topic to another topic and to PostgreSQL. Each batch is committed in both, or in
//! neither.

use std::sync::Arc;

use ratified::{
    Cause,
    sinks::composite::{Composite, CompositeError},
};
use ratified_kafka::{KafkaMessage, KafkaRecord, KafkaSink};
use ratified_postgres::{CopyRow, PgRecord, PostgresSink};
use serde::Deserialize;
use serde_json::json;

/// An input message, as JSON: `{"basket": 1, "product": 95, "cents": 50}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Purchase {
    /// The basket id.
    pub basket: i64,
    /// The product id.
    pub product: i64,
    /// The price.
    pub cents: i64,
}

/// The result of transforming one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// A sale, for the second topic and the table `sale`.
    Sale(Purchase),
    /// An invalid message, for the table `refused`.
    Refused {
        /// The topic, partition and offset.
        message: String,
        /// The parse error.
        why: String,
    },
}

impl From<KafkaMessage> for Output {
    fn from(message: KafkaMessage) -> Self {
        let place = || format!("{}-{}@{}", message.topic, message.partition, message.offset);
        message.json().map_or_else(|error| Self::Refused { message: place(), why: error.to_string() }, Self::Sale)
    }
}

impl PgRecord for Output {
    fn table(&self) -> usize {
        match self {
            Self::Sale(_) => 0,
            Self::Refused { .. } => 1,
        }
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        match self {
            Self::Sale(sale) => row.value(sale.basket).value(sale.product).value(sale.cents),
            Self::Refused { message, why } => row.text(message).text(why),
        };
        Ok(())
    }
}

/// Combines the topic and the tables into one sink. Sales of one basket keep their order.
///
/// # Errors
/// A member's name is invalid, which cannot happen with these names.
pub fn sink(tables: PostgresSink<Output>, kafka: KafkaSink, topic: &str) -> Result<Composite<Output>, CompositeError> {
    let topic: Arc<str> = topic.into();
    let to_topic = move |output: &Output, records: &mut Vec<KafkaRecord>| {
        if let Output::Sale(sale) = output {
            let value = json!({ "cents": sale.cents, "product": sale.product });
            records.push(KafkaRecord::new(topic.clone(), value.to_string()).key(sale.basket.to_string()));
        }
    };
    Composite::builder()
        .member("postgres", tables, |output: &Output, rows: &mut Vec<Output>| rows.push(output.clone()))
        .member("kafka", kafka, to_topic)
        .build()
}
