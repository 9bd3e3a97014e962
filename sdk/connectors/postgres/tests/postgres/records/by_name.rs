//! Serde records, matched to columns by name.

use std::{collections::BTreeMap, net::IpAddr, time::SystemTime};

use chrono::{DateTime, FixedOffset, NaiveDate};
use ratified::{ErrorScope, SinkCommitter, SinkError, SinkWriter};
use serde_json::{Value, json};
use uuid::Uuid;

use super::*;
use crate::site::txn;

const AWKWARD: &str = "a\tb\n\\N \"c\", {ü}'";

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Mood {
    Happy,
}

/// Defines a record, its table and the expected row together.
macro_rules! everything {
    ($($name:ident: $rust:ty = $value:expr => $sql:literal, $expected:literal;)*) => {
        #[derive(Serialize)]
        struct Everything { $($name: $rust),* }

        fn everything() -> Everything { Everything { $($name: $value),* } }

        const COLUMNS: &[[&str; 3]] = &[$([stringify!($name), $sql, $expected]),*];
    };
}

everything! {
    id: Uuid = Uuid::max() => "uuid PRIMARY KEY", "repeat('f', 32)::uuid";
    yes: bool = true => "boolean", "true";
    small: i8 = -8 => "smallint", "-8";
    huge: u128 = u128::MAX => "numeric", "340282366920938463463374607431768211455";
    exact: &'static str = "0.10" => "numeric(4,2)", "0.1";
    floats: [f64; 4] = [0.1 + 0.2, 5e-324, f64::NAN, f64::NEG_INFINITY]
        => "float8[]", "'{0.30000000000000004,5e-324,NaN,-Infinity}'";
    words: String = AWKWARD.into() => "text", "awkward";
    code: &'static str = "abc" => "char(4)", "'abc '";
    bits: &'static str = "101" => "bit(3)", "B'101'";
    absent: Option<Value> = None => "jsonb DEFAULT '1'", "NULL";
    at: DateTime<FixedOffset> = "2024-03-04T05:06:07.5+02:00".parse().unwrap()
        => "timestamptz", "'2024-03-04 03:06:07.5Z'";
    system: SystemTime = SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_250)
        => "timestamptz", "to_timestamp(1700000000.25)";
    born: NaiveDate = "2024-02-29".parse().unwrap() => "date", "'2024-02-29'";
    span: Duration = Duration::from_millis(360_061_500) => "interval", "'100:01:01.5'";
    early: &'static str = "-P1DT2.5S" => "interval", "'-1 day -2.5 s'";
    delta: (i64, i32) = (-2, 500_000_000) => "interval", "'-1.5 s'";
    address: IpAddr = [10, 0, 0, 1].into() => "inet", "'10.0.0.1'";
    mood: Mood = Mood::Happy => "mood", "'happy'";
    moods: Vec<Mood> = vec![Mood::Happy] => "moods", "'{happy}'";
    tags: Vec<Option<&'static str>> = vec![Some(AWKWARD), None, Some("NULL"), Some("")]
        => "text[]", "ARRAY[awkward, NULL, 'NULL', '']";
    grid: Vec<(i32, i32)> = vec![(1, 2), (3, 4)] => "int[][]", "'{{1,2},{3,4}}'";
    empty: Vec<u8> = vec![] => "int[]", "'{}'";
    blob: Vec<u8> = vec![0, 92, 255] => "bytea", "decode('005cff', 'hex')";
    blobs: Vec<bytes::Bytes> = vec!["\\".into(), "".into()] => "bytea[]", "ARRAY[decode('5c', 'hex'), '']";
    nested: BTreeMap<u8, &'static str> = [(1, AWKWARD)].into() => "jsonb", "jsonb_build_object('1', awkward)";
    document: Option<String> = Some("[1]".into()) => "jsonb", "'[1]'";
    documents: Vec<Value> = vec![json!("[1]"), json!([1]), json!(null)]
        => "jsonb[]", "ARRAY['\"[1]\"', '[1]', 'null']::jsonb[]";
}

async fn commit<R: Send + 'static>(sink: PostgresSinkBuilder<R>, n: u32, records: Vec<R>) -> Result<(), SinkError> {
    let sink = sink.build().unwrap();
    let txn = txn(n);
    let mut writer = sink.writer().await?;
    let mut handle = writer.begin(&txn).await?;
    writer.write(&txn, &mut handle, records).await?;
    writer.pre_commit(&txn, &mut handle).await?;
    sink.committer().await?.commit(&txn, &handle).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_types_arrive_unchanged_by_copy_ledger_and_upsert() {
    let mut shop = Shop::start_with(&[("fsync", "off"), ("timezone", "Asia/Tokyo"), ("datestyle", "SQL,DMY")]).await;
    let columns: Vec<_> = COLUMNS.iter().rev().map(|[name, kind, _]| format!("{name} {kind}")).collect();
    shop.create(&format!(
        "CREATE TYPE mood AS ENUM ('happy'); CREATE DOMAIN moods AS mood[]; CREATE TABLE t ({})",
        columns.join(",")
    ));
    let differs =
        |[name, _, value]: &[&str; 3]| format!("CASE WHEN {name} IS DISTINCT FROM {value} THEN '{name} ' END");
    let wrong = COLUMNS.iter().map(differs).collect::<Vec<_>>().join(",");
    let check = format!("SELECT concat('wrong:', {wrong}) FROM t, (SELECT $${AWKWARD}$$ AS awkward) a; TRUNCATE t");
    for (n, sink) in (1..).zip([shop.table(), shop.table().staging(Staging::Ledger), shop.table().upsert(["id"])]) {
        commit(sink, n, vec![everything()]).await.unwrap();
        assert_eq!(shop.server.sql(&check), "wrong:", "sink {n}");
    }
}

#[derive(Debug, Clone, Serialize)]
struct Sparse {
    #[serde(rename = "Order \"Id\"")]
    id: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
    #[serde(flatten)]
    rest: Value,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn absent_fields_get_defaults_and_dead_letters_share_the_database_with_or_without_prepared_transactions() {
    let records = [
        (1, None, json!({"b": 1})),
        (2, Some("paid"), json!({"a": 2, "b": 3})),
        (3, None, json!({"a": "x"})),
        (4, None, json!({})),
        (5, Some("paid"), json!({"b": true})),
        (6, Some("lost"), json!({"a": 4})),
    ];
    let records = records.map(|(id, state, rest)| Sparse { id, state, rest });
    let mut shop = Shop::start().await;
    for staging in [None, Some(Staging::Ledger)] {
        for size in [1, 100] {
            shop.create(
                "CREATE TABLE t (n serial, \"Order \"\"Id\"\"\" int, a int, b int, state text NOT NULL DEFAULT 'new')",
            );
            let sink = staging.into_iter().fold(shop.table(), PostgresSinkBuilder::staging);
            assert_eq!(shop.load(sink, &records, size).await, Ok(2), "{staging:?}, {size}");
            let rows = shop.server.sql("SELECT \"Order \"\"Id\"\"\", a, b, state FROM t ORDER BY n");
            assert_eq!(rows, "1||1|new\n2|2|3|paid\n4|||new\n6|4||lost");
            let reasons = shop.server.sql("SELECT reason FROM letters");
            assert!(reasons.contains("\"t\", column a: \"x\"") && !reasons.contains("line"), "{reasons}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mismatch_is_an_error_of_the_sink_that_names_the_field() {
    let mut shop = Shop::start().await;
    for (columns, cause) in [
        ("id int, parent int, \"Amount\" real", "no column for field \"amount\""),
        ("id int, parent int, amount int", "\"amount\" is a floating-point number, but its column has type integer"),
        ("id boolean, parent int, amount real", "\"id\" is an integer"),
        ("id int[], parent int, amount real", "\"id\" is an integer"),
        ("id int, parent int, amount real, more int NOT NULL", "NOT NULL column \"more\""),
        ("id int, parent int GENERATED ALWAYS AS (1) STORED, amount real", "\"parent\" is a generated column"),
    ] {
        shop.create(&format!("CREATE TABLE t (\"table\" int, {columns})"));
        let result = commit(shop.table(), 1, vec![order(1)]).await;
        assert_eq!(result.as_ref().map_err(SinkError::scope), Err(ErrorScope::Sink), "{cause}");
        assert_fails(result, cause);
    }
    assert_fails(commit(shop.table(), 1, vec![7]).await, "map it to a struct");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn null_in_an_untyped_record_is_null_wherever_a_json_column_allows_it() {
    #[derive(Clone, Debug, Serialize)]
    struct Mixed {
        typed: Value,
        #[serde(flatten)]
        rest: Value,
    }
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (typed jsonb, doc jsonb, plain json, required jsonb NOT NULL, list jsonb[] NOT NULL)");
    let rest = json!({"doc": null, "plain": null, "required": null, "list": [null, [null]]});
    assert_eq!(shop.load(shop.table(), &[Mixed { typed: Value::Null, rest }], 1).await, Ok(0));
    assert_eq!(
        shop.server.sql("SELECT typed, doc IS NULL, plain IS NULL, required, list[1] IS NULL, list[2] FROM t"),
        "null|t|t|null|t|[null]"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_takes_no_record_stops_the_job_instead_of_making_dead_letters() {
    let mut shop = Shop::start().await;
    let records = [json!({"id": 1, "v": "x", "w": null})];
    let table = "CREATE TABLE t (id int PRIMARY KEY, v text, w int)";
    let date = "ALTER TABLE t ALTER v TYPE date USING NULL";
    let routing = format!("CREATE TABLE u (LIKE t); {}", trigger("t", "INSERT INTO u VALUES (NEW.*); RETURN NULL"));
    for (change, sink, cause) in [
        (date, shop.table(), "column \"v\" of table"),
        (date, shop.table().upsert(["id"]), "column \"v\" of table"),
        ("ALTER TABLE t ALTER w SET NOT NULL", shop.table(), "column \"w\" of table"),
        ("ALTER TABLE t ADD more int NOT NULL", shop.table(), "column \"more\" of table"),
        ("ALTER TABLE letters DROP reason", shop.table(), "no column for field \"reason\""),
        (&routing, shop.table(), "allow_skipped_rows"),
    ] {
        shop.create(&format!("{table}; {change}"));
        assert_fails(shop.load(sink, &records, 1).await, cause);
        assert_eq!(shop.server.sql("SELECT count(*) FROM ratified.marker"), "0");
    }
    assert_eq!(shop.load(shop.table().allow_skipped_rows(true), &records, 1).await, Ok(0));
    assert_eq!(shop.server.sql("TABLE u"), "1|x|");
    shop.create(&format!("{table}; {}", trigger("t", "IF NEW.id = 1 THEN RETURN NULL; END IF")));
    assert_eq!(shop.load(shop.table(), &[records[0].clone(), json!({"id": 2})], 1).await, Ok(1));

    // Earlier commits say nothing about a column that was altered since.
    shop.create(table);
    assert_eq!(shop.load(shop.table(), &records, 1).await, Ok(0));
    shop.server.sql(&date.replace("NULL", "current_date"));
    let records = [records[0].clone(), json!({"id": 2, "v": "y"})];
    assert_fails(shop.load(shop.table(), &records, 1).await, "trust_column_types");
    assert_eq!(shop.load(shop.table().trust_column_types(true), &records, 1).await, Ok(1));
}
