//! The program as a user runs it, on a PostgreSQL with default settings.
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

use ratified_servers::{
    Postgres, Pulsar,
    program::{run, text},
};

#[test]
fn each_purchase_reaches_the_topic_and_the_table_once() {
    let pulsar = Pulsar::shared();
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    let from = pulsar.create_topic(2);
    let to = pulsar.create_topic(0);
    let dir = tempfile::tempdir().unwrap();
    let args = format!(
        "--url {} --admin-url {} --postgres {} --from {from} --to {to} --until-end",
        pulsar.url(),
        pulsar.admin_url(),
        postgres.url()
    );
    for product in [1, 2] {
        pulsar.produce(&from, 2, [&format!(r#"{{"basket": 7, "product": {product}, "cents": 50}}"#), "no purchase"]);
        let output = run(env!("CARGO_BIN_EXE_pulsar-relay"), dir.path(), &args.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{}", text(&output));
    }
    assert_eq!(pulsar.values(&to), [r#"{"cents":50,"product":1}"#, r#"{"cents":50,"product":2}"#]);
    assert_eq!(
        postgres.sql("SELECT count(*), sum(product), (SELECT count(*) FROM rejected_purchase) FROM sale"),
        "2|3|2"
    );
}
