//! A CSV cell that looks like a number keeps its spelling in a text column.

use ratified::job::CsvSource;
use serde_json::{Value, json};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_stays_text_and_a_price_is_a_number() {
    let mut shop = Shop::start().await;
    let path = shop.dir.path().join("in.csv");
    std::fs::write(&path, "version,price\n1.10,1.50\n12E3,2\n").unwrap();
    let source = || CsvSource::<Value>::new(&path);
    shop.create("CREATE TABLE t (version text, price float8)");
    Job::named("plain").source(source()).sink(shop.table()).state_in_destination().run().await.unwrap();
    assert_eq!(shop.rows(), "(1.10,1.5) (12E3,2)");

    shop.create("CREATE TABLE t (version text, price float8)");
    let doubling = |source: CsvSource<Value>| {
        let double = |row: Value| json!({"version": row["version"], "price": row["price"].as_f64().unwrap() * 2.0});
        Job::named("doubling").source(source).map(double).sink(shop.table()).state_in_destination()
    };
    assert_fails(doubling(source()).run().await, r#"call text_columns(&["version"])"#);
    doubling(source().text_columns(&["version"])).run().await.unwrap();
    assert_eq!(shop.rows(), "(1.10,3) (12E3,4)");
}
