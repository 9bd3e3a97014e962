//! The record type and its table. Edit both to load other data.

use std::sync::Arc;

use ratified::delta::arrow::schema::{DataType, Field, Schema, SchemaRef, TimeUnit};
use serde::{Deserialize, Serialize};

/// A row of `examples/data/transactions.csv`, or a JSON object with the same fields.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Purchase {
    household_id: i64,
    store_id: i64,
    basket_id: i64,
    product_id: i64,
    quantity: i64,
    sales_value: f64,
    retail_disc: f64,
    coupon_disc: f64,
    coupon_match_disc: f64,
    week: i32,
    /// Local time, such as `2017-01-01T11:53:26`. The sink parses it.
    transaction_timestamp: String,
}

/// `create_table()` would derive the same schema, but with a string for the timestamp.
pub(crate) fn schema() -> SchemaRef {
    let columns = [
        ("household_id", DataType::Int64),
        ("store_id", DataType::Int64),
        ("basket_id", DataType::Int64),
        ("product_id", DataType::Int64),
        ("quantity", DataType::Int64),
        ("sales_value", DataType::Float64),
        ("retail_disc", DataType::Float64),
        ("coupon_disc", DataType::Float64),
        ("coupon_match_disc", DataType::Float64),
        ("week", DataType::Int32),
        ("transaction_timestamp", DataType::Timestamp(TimeUnit::Microsecond, None)),
    ];
    Arc::new(Schema::new(Vec::from(columns.map(|(name, kind)| Field::new(name, kind, false)))))
}
