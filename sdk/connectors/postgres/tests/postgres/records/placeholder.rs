//! Debezium's placeholder for a large value that an update has not changed.

use serde_json::{Value, json};

use super::*;

const PLACEHOLDER: &str = "__debezium_unavailable_value";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upsert_keeps_the_stored_value_of_every_type() {
    let mut shop = Shop::start().await;
    let bytes = PLACEHOLDER.as_bytes();
    for (kind, value, placeholder) in [
        ("text", json!("a"), json!(PLACEHOLDER)),
        ("jsonb", json!({"a": 1}), json!(PLACEHOLDER)),
        ("bytea", json!([1]), json!(bytes)),
        ("bytea", json!([1]), json!(PLACEHOLDER)),
        ("text", json!("AQ=="), json!("X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==")),
        ("text[]", json!(["a"]), json!([PLACEHOLDER])),
        ("jsonb[]", json!([{"a": 1}]), json!([PLACEHOLDER])),
        ("bytea[]", json!([[1]]), json!([bytes])),
        ("int[]", json!([1]), json!(bytes)),
        ("uuid[]", json!([]), json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"])),
        ("jsonb", json!({"a": "b"}), json!({PLACEHOLDER: PLACEHOLDER})),
    ] {
        let schema = format!("CREATE TABLE t (big {kind} NOT NULL, id int PRIMARY KEY, n int)");
        let row = |n: i32, big: &Value| json!({"id": 1, "n": n, "big": big});
        shop.create(&schema);
        assert_eq!(shop.load(shop.table().upsert(["id"]), &[row(3, &value)], 9).await, Ok(0));
        let expected = (Ok(0), shop.rows());
        shop.create(&schema);
        let records = [row(1, &value), row(2, &placeholder), row(3, &placeholder)];
        assert_eq!((shop.load(shop.table().upsert(["id"]), &records, 9).await, shop.rows()), expected, "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_fields_keep_their_order_their_versions_and_their_constraints() {
    #[derive(Debug, Clone, Serialize)]
    struct Order {
        id: i32,
        v: i32,
        doc: &'static str,
        note: &'static str,
    }
    let order = |id, v, doc, note| Order { id, v, doc, note };
    let records = [
        order(1, 1, "1", "a"),
        order(1, 2, PLACEHOLDER, "b"),
        order(1, 3, "3", PLACEHOLDER),
        order(1, 4, PLACEHOLDER, PLACEHOLDER),
        order(1, 0, PLACEHOLDER, "late"),
        order(2, 1, "2", PLACEHOLDER),
        order(3, 1, PLACEHOLDER, "no document"),
    ];
    let mut shop = Shop::start().await;
    for extra in [String::new(), trigger("t", "PERFORM 1")] {
        for size in [1, 9] {
            shop.create(&format!(
                "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL, doc jsonb NOT NULL, note text); {extra}"
            ));
            let sink = shop.table().upsert(["id"]).version_column("v");
            assert_eq!((shop.load(sink, &records, size).await, shop.rows().as_str()), (Ok(2), "(1,4,3,b)"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_and_a_key_store_the_text() {
    let mut shop = Shop::start().await;
    let records = [json!({"id": PLACEHOLDER, "note": PLACEHOLDER})];
    shop.create("CREATE TABLE t (id text PRIMARY KEY, note text)");
    assert_eq!(shop.load(shop.table(), &records, 9).await, Ok(0));
    assert_eq!(shop.rows(), format!("({PLACEHOLDER},{PLACEHOLDER})"));
    shop.create("CREATE TABLE t (id text PRIMARY KEY, note text)");
    let keyed = [json!({"id": PLACEHOLDER, "note": "a"})];
    assert_eq!(shop.load(shop.table().upsert(["id"]), &keyed, 9).await, Ok(0));
    assert_eq!(shop.rows(), format!("({PLACEHOLDER},a)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_placeholder_without_a_row_is_a_dead_letter() {
    let mut shop = Shop::start().await;
    let records = [(1, "a"), (1, PLACEHOLDER), (2, PLACEHOLDER), (3, PLACEHOLDER), (3, "c"), (3, PLACEHOLDER)];
    let records = records.map(|(id, note)| json!({"id": id, "note": note}));
    for size in [1, 9] {
        shop.create("CREATE TABLE t (id int PRIMARY KEY, note text)");
        assert_eq!(shop.load(shop.table().upsert(["id"]), &records, size).await, Ok(2));
        assert_eq!(shop.rows(), "(1,a) (3,c)");
    }
}
