//! Typed rows, envelopes and keyed messages.

use std::collections::BTreeMap;

use chrono::{DateTime, NaiveDate, NaiveDateTime, Utc};
use ratified_postgres::cdc::Value;
use serde::Deserialize;
use serde_json::json;

use super::reader::*;

#[derive(Debug, PartialEq, Deserialize)]
enum Mood {
    Glad,
}

#[derive(Debug, Deserialize)]
struct Typed {
    id: u8,
    ok: bool,
    price: f64,
    ratio: f32,
    note: String,
    none: Option<i32>,
    data: Vec<u8>,
    doc: BTreeMap<u8, bool>,
    at: DateTime<Utc>,
    local: NaiveDateTime,
    day: NaiveDate,
    moods: Vec<Mood>,
    grid: Vec<Vec<Option<String>>>,
}

#[tokio::test]
async fn values_are_the_same_in_the_snapshot_and_the_stream_whatever_the_defaults() {
    let server = server(
        r#"CREATE TYPE mood AS ENUM ('Glad'); CREATE DOMAIN key AS int;
        CREATE TABLE t AS SELECT 1::key AS id, true AS ok, 1.50 AS price, 'NaN'::real AS ratio, E'ä\t\\N\n\f' AS note,
          NULL::int AS none, '\x00ff'::bytea AS data, '{"1":true}'::json AS doc,
          '2024-02-03 05:00:00.5+01'::timestamptz AS at,
          '2024-02-03 04:00:00.5'::timestamp AS local, '2024-02-03'::date AS day, '[0:0]={Glad}'::mood[] AS moods,
          ARRAY[['a,"}\', ''], [NULL, 'NULL']] AS grid, '{(1,1),(0,0);(2,2),(0,0)}'::box[] AS boxes,
          '{}'::int[] AS empty;
        CREATE PUBLICATION p FOR TABLE t; ALTER ROLE tester SET DateStyle = 'German';
        ALTER ROLE tester SET TimeZone = 'Asia/Tokyo';
        ALTER ROLE tester SET bytea_output = 'escape'"#,
    );
    let mut reader = Reader::after_snapshot(&server).await;
    let xid: u32 = server.sql("INSERT INTO t SELECT * FROM t RETURNING xmin").parse().unwrap();
    reader.run(source(&server)).await.unwrap();
    assert_eq!(reader.committed.len(), 2);
    let after = json!({"id": 1, "ok": true, "price": "1.50", "ratio": "NaN", "note": "ä\t\\N\n\x0c", "none": null,
        "data": "AP8=",
        "doc": "{\"1\":true}", "at": "2024-02-03T04:00:00.5Z", "local": "2024-02-03T04:00:00.5", "day": "2024-02-03",
        "moods": ["Glad"], "grid": [["a,\"}\\", ""], [null, "NULL"]], "boxes": ["(1,1),(0,0)", "(2,2),(0,0)"],
            "empty": []});
    for (change, (op, xid)) in reader.committed.iter().zip([("r", None), ("c", Some(xid))]) {
        let ms = change.timestamp_ms();
        assert_eq!(
            server.sql(&format!("SELECT to_timestamp({ms} / 1e3) BETWEEN pg_postmaster_start_time() AND now()")),
            "t"
        );
        let origin = json!({"connector": "postgresql", "ts_ms": ms, "snapshot": (op == "r").to_string(),
            "db": "postgres",
            "schema": "public", "table": "t", "txId": xid, "lsn": change.commit_lsn().as_u64(), "index": 0});
        assert_eq!(json!(change), json!({"before": null, "after": after, "source": origin, "op": op, "ts_ms": ms}));
        let row: Typed = change.after().unwrap().deserialize().unwrap();
        assert_eq!((row.id, row.ok, row.price, row.ratio.is_nan(), row.none), (1, true, 1.5, true, None));
        assert_eq!((row.data, row.doc, row.moods), (vec![0, 255], [(1, true)].into(), vec![Mood::Glad]));
        assert_eq!((row.at.naive_utc(), row.day), (row.local, row.local.date()));
        assert_eq!(json!([row.note, row.grid]), json!([after["note"], after["grid"]]));
        let error = change.after().unwrap().deserialize::<BTreeMap<String, i8>>().unwrap_err();
        assert!(error.to_string().contains("table public.t: column \"ok\" of type boolean"), "{error}");
    }
}

#[tokio::test]
async fn an_untouched_large_value_is_never_null() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (1, {LARGE})"));
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("UPDATE t SET id = 1; ALTER TABLE t REPLICA IDENTITY FULL; UPDATE t SET id = 1");
    reader.fails(source(&server).whole_rows(true), "predates REPLICA IDENTITY FULL").await;
    reader.run(source(&server)).await.unwrap();
    let [original, partial, whole] = [0, 1, 2].map(|index| reader.committed[index].after().unwrap());
    assert_eq!((partial.get("v"), whole.get("v")), (Some(Value::Unchanged), original.get("v")));
    assert_eq!(json!(partial), json!({"id": 1, "v": "__debezium_unavailable_value"}));
    let error = partial.deserialize::<BTreeMap<String, Option<String>>>().unwrap_err();
    assert!(error.to_string().contains("REPLICA IDENTITY FULL"), "{error}");
}

#[tokio::test]
async fn messages_are_keyed_for_compaction() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let changes = "INSERT INTO t VALUES (1); UPDATE t SET v = 'a'; UPDATE t SET id = 2; DELETE FROM t; TRUNCATE t;";
    server.sql(&format!("{changes} ALTER TABLE t REPLICA IDENTITY FULL; {changes}"));
    reader.run(source(&server)).await.unwrap();
    let parse = |bytes: Option<Vec<u8>>| bytes.map_or(json!(null), |bytes| serde_json::from_slice(&bytes).unwrap());
    let messages = reader.committed.iter().flat_map(|change| change.messages().unwrap());
    let found: Vec<_> = messages.map(|message| json!([parse(message.key), parse(message.value)["op"]])).collect();
    let old = json!({"id": 1});
    let new = json!({"id": 2});
    let expected =
        json!([[old, "c"], [old, "u"], [old, "d"], [old, null], [new, "c"], [new, "d"], [new, null], [null, "t"]]);
    assert_eq!(json!([found[..8], found[8..]]), json!([expected, expected]));
    assert_eq!(reader.committed[3].before().unwrap().deserialize::<serde_json::Value>().unwrap(), new);
    assert_eq!(reader.committed[0].table().topic("my shop"), "my_shop.public.t");
}
