//! The record types of the benchmark's files. `S` is the type of their text fields.

use ratified::object_store::arrow::schema::{DataType, TimeUnit};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) trait Shape: Serialize + DeserializeOwned + Send + 'static {
    /// The fields whose text has another column type.
    fn declared() -> Vec<(&'static str, DataType)>;
}

pub(crate) trait Text: Serialize + DeserializeOwned + Send + 'static {}

impl<S: Serialize + DeserializeOwned + Send + 'static> Text for S {}

const MONEY: DataType = DataType::Decimal128(12, 2);

#[derive(Deserialize, Serialize)]
pub(crate) struct Payment<S> {
    id: i64,
    placed_at: S,
    basket: S,
    customer: S,
    address: S,
    note: Option<S>,
    amount: S,
    quantity: i32,
    is_paid: bool,
}

impl<S: Text> Shape for Payment<S> {
    fn declared() -> Vec<(&'static str, DataType)> {
        vec![("placed_at", DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))), ("amount", MONEY)]
    }
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Purchase<S> {
    household_id: i64,
    store_id: i64,
    basket_id: i64,
    product_id: i64,
    quantity: i32,
    sales_value: S,
    retail_disc: S,
    coupon_disc: S,
    coupon_match_disc: S,
    week: i32,
    transaction_timestamp: S,
}

impl<S: Text> Shape for Purchase<S> {
    fn declared() -> Vec<(&'static str, DataType)> {
        let amounts = ["sales_value", "retail_disc", "coupon_disc", "coupon_match_disc"].map(|name| (name, MONEY));
        [&amounts[..], &[("transaction_timestamp", DataType::Timestamp(TimeUnit::Microsecond, None))]].concat()
    }
}

macro_rules! wide {
    ($($count:ident $reading:ident $label:ident $flag:ident,)*) => {
        /// 50 columns.
        #[derive(Deserialize, Serialize)]
        pub(crate) struct Wide<S> {
            id: i64,
            day: S,
            $($count: i32, $reading: Option<f64>, $label: S, $flag: bool,)*
        }
    };
}

wide! {
    n0 r0 t0 f0, n1 r1 t1 f1, n2 r2 t2 f2, n3 r3 t3 f3, n4 r4 t4 f4, n5 r5 t5 f5,
    n6 r6 t6 f6, n7 r7 t7 f7, n8 r8 t8 f8, n9 r9 t9 f9, n10 r10 t10 f10, n11 r11 t11 f11,
}

impl<S: Text> Shape for Wide<S> {
    fn declared() -> Vec<(&'static str, DataType)> {
        vec![("day", DataType::Date32)]
    }
}

/// A line of the JSON file.
#[derive(Deserialize, Serialize)]
pub(crate) struct Event {
    id: i64,
    uuid: String,
    at_ms: i64,
    kind: String,
    url: String,
    user: User,
    tags: Vec<String>,
    amount: Option<f64>,
}

#[derive(Deserialize, Serialize)]
struct User {
    id: i64,
    country: String,
    device: String,
}
