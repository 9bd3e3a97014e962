//! Fields that the table has no column for.

use ratified::author::UnknownFields;
use serde_json::{Value, json};

use super::*;

const COLUMNS: &str = "SELECT string_agg(attname || ' ' || atttypid::regtype, ', ' ORDER BY attnum) FROM pg_attribute \
     WHERE attrelid = 't'::regclass AND attnum > 1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_field_stops_the_job_or_is_ignored_or_rejected() {
    let mut shop = Shop::start().await;
    let records = [json!({"id": 1}), json!({"id": 2, "coupon": null})];
    shop.create("CREATE TABLE t (id int)");
    assert_fails(shop.load(shop.table(), &records, 10).await, "field \"coupon\"");
    assert_eq!(shop.load(shop.table().unknown_fields(UnknownFields::Ignore), &records, 10).await, Ok(0));
    assert_eq!(shop.rows(), "(1) (2)");
    shop.create("CREATE TABLE t (id int)");
    assert_eq!(shop.load(shop.table().unknown_fields(UnknownFields::Reject), &records, 10).await, Ok(1));
    assert_eq!(shop.rows(), "(1)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_fields_become_nullable_columns_in_every_mode() {
    type Mode = fn(PostgresSinkBuilder<Value>) -> PostgresSinkBuilder<Value>;
    let mut shop = Shop::start().await;
    let records = [
        json!({"id": 1, "never": null}),
        json!({"id": 2, "price": 1, "a\"; --": "x"}),
        json!({"id": 3, "price": 2.5, "tags": []}),
        json!({"id": -4, "ok": true}),
        json!({"id": 5, "n": 7, "ok": false}),
    ];
    let modes: [Mode; 4] = [
        |sink| sink,
        |sink| sink.upsert(["id"]),
        |sink| sink.staging(Staging::Prepared),
        |sink| sink.staging(Staging::Ledger),
    ];
    for mode in modes {
        shop.create("CREATE TABLE t (id int PRIMARY KEY CHECK (id > 0))");
        assert_eq!(shop.load(mode(shop.table().unknown_fields(UnknownFields::Add)), &records, 3).await, Ok(1));
        assert_eq!(shop.server.sql(COLUMNS), "a\"; -- text, price double precision, tags jsonb, ok boolean, n bigint");
        assert_eq!(shop.rows(), "(1,,,,,) (2,x,1,,,) (3,,2.5,[],,) (5,,,,f,7)");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_that_cannot_be_added_stops_the_job_with_the_remedy() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int)");
    let sink = || shop.table().unknown_fields(UnknownFields::Add);
    assert_fails(shop.load(sink(), &[json!({"id": 1, "x".repeat(64): 1})], 1).await, "rename or drop the field");
    assert_fails(shop.load(sink(), &[json!({"id": 1, "xmin": 1})], 1).await, "is named like a system column");
    assert_eq!(shop.rows(), "");
    assert_eq!(shop.load(sink(), &[json!({"only_new": 1})], 1).await, Ok(0));
    assert_eq!(shop.rows(), "(,1)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_with_too_many_new_fields_adds_no_column() {
    let wide = |prefix: &str, count: usize| {
        serde_json::Value::from_iter((0..count).map(|number| (format!("{prefix}{number}"), json!(true))))
    };
    let count = "SELECT count(*) FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0";
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int)");
    let records = [json!({"id": 1, "a": 1}), wide("b", 5000), wide("c", 501), wide("d", 500)];
    assert_eq!(shop.load(shop.table().unknown_fields(UnknownFields::Add), &records, 4).await, Ok(2));
    assert_eq!(shop.server.sql(count), "502");

    shop.create("CREATE TABLE t (id int)");
    let records = ["a", "b", "c", "d"].map(|prefix| wide(prefix, 450));
    assert_fails(shop.load(shop.table().unknown_fields(UnknownFields::Add), &records, 4).await, "exceed 1600 columns");
    assert_eq!(shop.server.sql(&format!("{count} AND attname LIKE 'd%'")), "0");
}
