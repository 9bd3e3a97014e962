//! Serde records for several tables in one transaction.

use ratified::author::UnknownFields;
use serde_json::{Value, json};

use super::*;

const DEFAULT_SERVER: [(&str, &str); 2] = [("fsync", "off"), ("max_prepared_transactions", "0")];
const SCHEMA: &str = "CREATE TABLE orders (id int PRIMARY KEY, cents int CHECK (cents > 0)); \
     CREATE TABLE refunds (id int PRIMARY KEY, order_id int REFERENCES orders)";
const ROWS: &str = "SELECT ARRAY(SELECT o FROM orders o ORDER BY id), ARRAY(SELECT r FROM refunds r ORDER BY id)";

#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
enum Event {
    Order { id: i32, cents: i32 },
    Refund { id: i32, order_id: Option<i32> },
    Other { id: i32 },
}

fn table_of(event: &Event) -> &str {
    match event {
        Event::Order { .. } => "orders",
        Event::Refund { .. } => "public.refunds",
        Event::Other { .. } => "other",
    }
}

fn rows(shop: &Shop) -> String {
    shop.server.sql(ROWS).replace('"', "")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_and_upserts_reach_their_tables_in_order_on_a_default_server() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    let events = [
        Event::Order { id: 1, cents: 10 },
        Event::Refund { id: 1, order_id: Some(1) },
        Event::Order { id: 2, cents: 20 },
        Event::Refund { id: 2, order_id: Some(2) },
        Event::Order { id: 3, cents: -1 },
        Event::Other { id: 4 },
        Event::Order { id: 1, cents: 11 },
    ];
    for size in [1, 100] {
        let sink = |orders: Table| PostgresSink::routed(&shop.database(), ["public.refunds".into(), orders], table_of);
        let appending = sink("orders".into());
        let mixed = sink(Table::from("orders").upsert(["id"]));
        let upserting = sink("orders".into()).upsert(["id"]);
        for (sink, letters, cents) in [(appending, 3, 10), (mixed, 2, 11), (upserting, 2, 11)] {
            shop.create(SCHEMA);
            assert_eq!(shop.load(sink, &events, size).await, Ok(letters));
            assert_eq!(rows(&shop), format!("{{(1,{cents}),(2,20)}}|{{(1,1),(2,2)}}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_with_the_same_fields_get_their_own_rows_deletes_and_new_columns() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    shop.create(
        "CREATE TABLE orders (id int PRIMARY KEY, kind text); CREATE TABLE refunds (LIKE orders INCLUDING ALL)",
    );
    let records = [
        json!({"id": 1, "kind": "orders"}),
        json!({"id": 1, "kind": "refunds"}),
        json!({"id": 2, "kind": "orders", "coupon": 5}),
        json!({"id": 2, "kind": "refunds", "why": "late"}),
        json!({"id": 1, "kind": "refunds", "gone": true}),
    ];
    let sink = PostgresSink::routed(&shop.database(), ["orders", "refunds"], |record: &Value| {
        record["kind"].as_str().unwrap_or_default()
    });
    let sink = sink.upsert(["id"]).delete_when(|record| record["gone"] == true).unknown_fields(UnknownFields::Add);
    assert_eq!(shop.load(sink, &records, 100).await, Ok(0));
    assert_eq!(rows(&shop), "{(1,orders,),(2,orders,5)}|{(2,refunds,late)}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_lacks_a_required_field_is_checked_against_its_own_table() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    shop.create("CREATE TABLE orders (id int); CREATE TABLE refunds (id int, why text NOT NULL)");
    let records = [json!({"id": 1, "why": "late"}), json!({"id": 2})];
    let sink = PostgresSink::routed(&shop.database(), ["orders", "refunds"], |_: &Value| "refunds");
    assert_eq!(shop.load(sink, &records, 100).await, Ok(1));
    assert_eq!(rows(&shop), "{}|{(1,late)}");
}

#[test]
fn a_repeated_table_and_a_table_of_the_other_kind_are_rejected() {
    let database = Database::new("postgresql://127.0.0.1:1/shop").unwrap();
    assert_fails(PostgresSink::routed(&database, ["orders", "orders"], table_of).build(), "listed once");
    assert_fails(
        PostgresSink::routed(&database, [Table::new("orders", ["id"]).unwrap()], table_of).build(),
        "Table::from",
    );
    assert_fails(PostgresSink::<Row>::builder(database, ["orders".into()]).build(), "Table::new");
}
