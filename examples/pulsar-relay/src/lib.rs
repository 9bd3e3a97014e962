//! One sink that writes each purchase to a Pulsar topic and to a PostgreSQL table.

use ratified::{postgres::PostgresSinkBuilder, prelude::*, sinks::composite::Composite};
use serde::{Deserialize, Serialize};

/// An input message, and a row of the table.
#[derive(Debug, Clone, Copy, Deserialize, Serialize)]
pub struct Purchase {
    basket: i64,
    product: i64,
    cents: i64,
}

/// An output message. Its key is the basket.
#[derive(Serialize)]
struct Sale {
    #[serde(skip)]
    basket: i64,
    cents: i64,
    product: i64,
}

/// The first member's commit decides each checkpoint, so Pulsar needs no spool. PostgreSQL stages its rows.
///
/// # Errors
/// A name is invalid.
pub fn sink(pulsar: &Pulsar, topic: &str, table: PostgresSinkBuilder<Purchase>) -> anyhow::Result<Composite<Purchase>> {
    let sales = PulsarSink::json(pulsar, topic)?.key(|sale: &Sale| sale.basket.to_string());
    let both = Composite::builder()
        .member("topic", Direct::new(sales), |&Purchase { basket, product, cents }: &Purchase, emit| {
            emit.push(Sale { basket, cents, product });
        })
        .member("table", table.build()?, |purchase: &Purchase, emit| emit.push(*purchase));
    Ok(both.build()?)
}
