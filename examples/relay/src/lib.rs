//! Purchases from one topic into another one and into PostgreSQL: each batch is in both places, or in none.

use ratified::{
    Cause, ClientName, SinkError,
    sinks::composite::{Composite, CompositeError},
    topic::{Delivered, Message, Topic},
};
use ratified_postgres::{CopyRow, PgRecord, PostgresSink};

/// What a purchase has become.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// A sale, for the topic and the table `sale`.
    Sale {
        /// What was bought together.
        basket: i64,
        /// What was bought.
        product: i64,
        /// For how much.
        cents: i64,
    },
    /// A row that is no purchase, for the table `refused`.
    Refused {
        /// What it says.
        row: String,
    },
}

/// What a row of purchases says: `household_id,store_id,basket_id,product_id,quantity,sales_value,...`.
pub fn read(row: &str) -> Output {
    let refused = || Output::Refused { row: row.to_owned() };
    let mut fields = row.split(',').skip(2);
    let mut number = || fields.next()?.parse().ok();
    let (Some(basket), Some(product), Some(_)) = (number(), number(), number()) else { return refused() };
    let Some((units, hundredths)) = fields.next().and_then(|value| value.split_once('.')) else { return refused() };
    let cents = (hundredths.len() == 2).then(|| [units, hundredths].concat().parse().ok()).flatten();
    cents.map_or_else(refused, |cents| Output::Sale { basket, product, cents })
}

/// The transform.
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

/// The sink: both places as one.
///
/// # Errors
/// Never for these names.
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

/// Puts the rows of a file into the topic of purchases, as a till would.
///
/// # Errors
/// What the topic says.
pub async fn fill(purchases: &Topic, till: &ClientName, file: &str) -> Result<(), SinkError> {
    purchases.publish(till, file.lines().skip(1).map(|row| Message::new(row.to_owned()))).await
}
