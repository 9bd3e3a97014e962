//! Copies purchases from one topic to another topic and to PostgreSQL. Each batch is committed in both, or in neither.

use ratified::{
    Cause, ClientName, SinkError,
    sinks::composite::{Composite, CompositeError},
    topic::{Delivered, Message, Topic},
};
use ratified_postgres::{CopyRow, PgRecord, PostgresSink};

/// The result of transforming one purchase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// A sale, for the topic and the table `sale`.
    Sale {
        /// The basket id.
        basket: i64,
        /// The product id.
        product: i64,
        /// The price in cents.
        cents: i64,
    },
    /// An invalid row, for the table `refused`.
    Refused {
        /// The row's text.
        row: String,
    },
}

/// Parses a CSV row with the columns `household_id,store_id,basket_id,product_id,quantity,sales_value,...`.
pub fn read(row: &str) -> Output {
    let invalid = || Output::Refused { row: row.to_owned() };
    let mut fields = row.split(',').skip(2);
    let mut number = || fields.next()?.parse().ok();
    let (Some(basket), Some(product), Some(_)) = (number(), number(), number()) else { return invalid() };
    let Some((units, hundredths)) = fields.next().and_then(|value| value.split_once('.')) else { return invalid() };
    let cents = (hundredths.len() == 2).then(|| [units, hundredths].concat().parse().ok()).flatten();
    cents.map_or_else(invalid, |cents| Output::Sale { basket, product, cents })
}

/// Parses one message of the input topic.
pub fn transform(purchase: Delivered) -> Output {
    read(&String::from_utf8_lossy(&purchase.message.payload))
}

impl PgRecord for Output {
    fn table(&self) -> usize {
        match self {
            Self::Sale { .. } => 0,
            Self::Refused { .. } => 1,
        }
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        match self {
            Self::Sale { basket, product, cents } => row.value(*basket).value(*product).value(*cents),
            Self::Refused { row: text } => row.text(text),
        };
        Ok(())
    }
}

/// Combines the tables and the topic into one sink, which commits them in one transaction.
///
/// # Errors
/// A member's name is invalid, which cannot happen with these names.
pub fn sink(tables: PostgresSink<Output>, sales: &Topic) -> Result<Composite<Output>, CompositeError> {
    let to_topic = |output: &Output, messages: &mut Vec<Message>| {
        if let Output::Sale { basket, product, cents } = output {
            messages.push(Message::new(format!("{product} {cents}")).with_key(basket.to_string()));
        }
    };
    Composite::builder()
        .member("postgres", tables, |output: &Output, rows: &mut Vec<Output>| rows.push(output.clone()))
        .member("topic", sales.sink(), to_topic)
        .build()
}

/// Publishes the rows of a CSV text to the input topic, without the header. `till` is the publisher's client name.
///
/// # Errors
/// Publishing to the topic failed.
pub async fn fill(purchases: &Topic, till: &ClientName, file: &str) -> Result<(), SinkError> {
    purchases.publish(till, file.lines().skip(1).map(|row| Message::new(row.to_owned()))).await
}
