//! Jobs that move Arrow batches. One bad row is one dead letter, whichever stage rejects it.

use std::fs;

use ratified::{
    job::{Command, CommandOptions, FileSource, SeekTarget},
    object_store::arrow::{
        array::{RecordBatch, cast::AsArray as _, types::Int64Type},
        schema::SchemaRef,
        schema_of,
    },
    prelude::*,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{content, input, python};

#[derive(serde::Deserialize)]
#[allow(dead_code, reason = "only its schema is used")]
struct Order {
    id: i64,
    cents: Option<i64>,
}

fn schema() -> SchemaRef {
    schema_of::<Order>().unwrap()
}

/// Line `n + 1` has the id `n`.
fn orders(rows: i64, cents: impl Fn(i64) -> &'static str) -> (TempDir, impl Fn(&TempDir) -> FileSource<RecordBatch>) {
    let lines: String = (1..=rows).map(|id| format!("{id},{}\n", cents(id))).collect();
    (input("in.csv", format!("id,cents\n{lines}")), |dir| CsvSource::new(dir.path().join("in.csv")).batches(schema()))
}

fn letters(dir: &TempDir) -> Vec<Value> {
    content(&dir.path().join("rejects"), "jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn contents(dir: &TempDir) -> Vec<String> {
    let mut contents: Vec<_> =
        letters(dir).iter().map(|letter| letter["content"].as_str().unwrap().to_owned()).collect();
    contents.sort();
    contents
}

fn parquet(dir: &TempDir, schema: SchemaRef) -> ObjectStoreSink<RecordBatch> {
    ObjectStoreSink::local(dir.path(), "out".parse().unwrap(), Parquet::batches(schema)).build().unwrap()
}

fn totals(dir: &TempDir) -> Value {
    python(
        dir,
        "import duckdb\nresult = duckdb.sql(\"SELECT count(*), count(DISTINCT id) FROM \
         'out/*.parquet'\").fetchall()[0]",
    )
}

fn has_id(batch: &RecordBatch, wanted: &[i64]) -> bool {
    batch.column(0).as_primitive::<Int64Type>().values().iter().any(|id| wanted.contains(id))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transform_rejects_single_rows_and_the_job_returns_to_batches() {
    let (dir, source) = orders(200_000, |id| if id % 4000 == 0 { "many" } else { "5" });
    let (sender, sizes) = std::sync::mpsc::channel();
    let check = move |batch: RecordBatch| {
        sender.send(batch.num_rows()).unwrap();
        if has_id(&batch, &[70_001, 70_002]) { Err(Cause::invalid_record("no").into()) } else { Ok(batch) }
    };
    let job = Job::named("orders").source(source(&dir)).try_map(check).sink(parquet(&dir, schema()));
    let job = job.dead_letters(FileSink::json(dir.path().join("rejects"))).checkpoint_records(60_000);
    let summary = job.replay_buffer_bytes(4 << 20).state_dir(dir.path().join("state")).run().await.unwrap();
    assert_eq!((summary.records_in, summary.records_out, summary.dead_letters), (200_000, 199_948, 52));
    assert_eq!(
        contents(&dir).into_iter().filter(|content| content.ends_with(",5")).collect::<Vec<_>>(),
        ["70001,5", "70002,5"]
    );
    assert_eq!(totals(&dir), json!([199_948, 199_948]));
    let sizes: Vec<_> = sizes.try_iter().collect();
    assert!(sizes.iter().filter(|rows| **rows == 1).count() < 100_000 && sizes.last() > Some(&1));
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_passes_one_row_of_a_failing_batch() {
    let (dir, source) = orders(100, |_| "5");
    let job = || {
        let check = |batch| if has_id(&batch, &[42]) { Err("a bug".into()) } else { Ok(batch) };
        let job = Job::named("orders").source(source(&dir)).try_map(check).sink(parquet(&dir, schema()));
        job.dead_letters(FileSink::json(dir.path().join("rejects"))).state_dir(dir.path().join("state"))
    };
    assert!(job().run().await.unwrap_err().to_string().contains("a bug"));
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!((contents(&dir), totals(&dir)), (vec!["42,5".to_owned()], json!([99, 99])));
}

#[tokio::test(flavor = "multi_thread")]
async fn parquet_files_are_read_once_with_their_partitions() {
    let dir = input("unused", "");
    let write = |name: &str, ids: &str| {
        let table = format!("pa.table({{'id': pa.array({ids}, pa.int64())}})");
        fs::create_dir_all(dir.path().join("in").join(name).parent().unwrap()).unwrap();
        python(
            &dir,
            &format!(
                "import pyarrow as pa, pyarrow.parquet as pq\npq.write_table({table}, 'in/{name}', row_group_size=700)"
            ),
        );
    };
    write("day=a%20b/1.parquet", "range(2000)");
    write("day=b/empty.parquet", "[]");
    fs::write(dir.path().join("in/_SUCCESS"), "").unwrap();
    let job = || {
        let source = ParquetSource::new(dir.path().join("in"));
        let sink = parquet(&dir, source.schema().unwrap());
        let check = |batch| if has_id(&batch, &[1500]) { Err(Cause::invalid_record("no").into()) } else { Ok(batch) };
        let job =
            Job::named("copy").source(source).try_map(check).sink(sink).checkpoint_records(300).batch_records(100);
        job.dead_letters(FileSink::json(dir.path().join("rejects"))).state_dir(dir.path().join("state"))
    };
    assert_eq!(job().run().await.unwrap().records_out, 1999);
    assert_eq!(contents(&dir), [r#"{"id":1500,"day":"a b"}"#]);
    assert!(letters(&dir)[0]["position"].as_str().unwrap().ends_with("1.parquet row 1501"));
    write("day=c/1.parquet", "range(2000, 2010)");
    assert_eq!(job().run().await.unwrap().records_in, 10);
    write("day=b/late.parquet", "[-1]");
    job().execute(Command::Seek(SeekTarget::End), CommandOptions::default()).await.unwrap();
    assert_eq!(job().run().await.unwrap().records_in, 0);
    assert_eq!(totals(&dir), json!([2009, 2009]));
    fs::create_dir(dir.path().join("in/_delta_log")).unwrap();
    assert!(ParquetSource::new(dir.path().join("in")).schema().unwrap_err().to_string().contains("deleted rows"));
}

mod postgres {
    use std::collections::BTreeMap;

    use ratified_servers::Postgres;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn constraints_reject_single_rows_of_a_batch() {
        let server = Postgres::start_with(&[("max_prepared_transactions", "0")]);
        server.sql(
            "CREATE TABLE orders (id bigint PRIMARY KEY, cents int CHECK (cents >= 0)); INSERT INTO orders VALUES \
             (2500, 0)",
        );
        let (dir, source) = orders(5000, |id| match id {
            7 | 8 | 4999 => "-1",
            100 => "1\n99,1",
            3000 => "3000000000",
            _ => "1",
        });
        let sink = PostgresSink::batches(&Database::new(&server.url()).unwrap(), "orders");
        let job = Job::named("orders")
            .source(source(&dir))
            .sink(sink)
            .dead_letters(FileSink::json(dir.path().join("rejects")));
        job.require_position(false).state_dir(dir.path().join("state")).run().await.unwrap();
        assert_eq!(contents(&dir), ["2500,1", "3000,3000000000", "4999,-1", "7,-1", "8,-1", "99,1"]);
        assert_eq!(server.sql("SELECT count(*), sum(cents) FROM orders"), "4996|4995");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_type_of_a_parquet_file_reaches_its_column() {
        let server = Postgres::start();
        let dir = input("unused", "");
        let select = "SELECT 1::utinyint a, 0.1::float b, -12.30::decimal(9, 2) c, '1969-12-31 \
            23:59:59.25+02'::timestamptz d, '2024-02-29'::date e, '13:04:05.5'::time f, \
            'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid g, '\\x00\\xff'::blob h, [1, NULL, 3] i, {'k': 'v'} j, \
            '{\"x\": 1}' k, NULL::text l, 'tab' || chr(9) m, 'nan'::double n";
        python(&dir, &format!("import duckdb\nduckdb.sql(r'''COPY ({select}) TO 'in.parquet' ''')"));
        server.sql(
            "CREATE TABLE typed (a int, b real, c numeric, d timestamptz, e date, f time, g uuid, h bytea, i int[], j \
             jsonb, k jsonb, l text, m text, n float8)",
        );
        let sink = PostgresSink::batches(&Database::new(&server.url()).unwrap(), "typed");
        let job = Job::named("typed").source(ParquetSource::new(dir.path().join("in.parquet"))).sink(sink);
        job.state_dir(dir.path().join("state")).run().await.unwrap();
        assert_eq!(
            server.sql("SELECT a, b, c, d AT TIME ZONE 'UTC', e, f, g, h, i, j, k, l IS NULL, m, n FROM typed"),
            "1|0.1|-12.30|1969-12-31 \
             21:59:59.25|2024-02-29|13:04:05.5|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|\\x00ff|{1,NULL,3}|{\"k\": \
             \"v\"}|{\"x\": 1}|t|tab\t|NaN"
        );
    }

    /// The first spellings of each type have a binary form. The last one has none.
    const SPELLINGS: [(&str, &[&str]); 11] = [
        ("smallint", &["0", "-32768", "007", " 5"]),
        ("bigint", &["9223372036854775807", "-1", "+4", "6 "]),
        (
            "numeric",
            &["0", "-0.00", "10000", "0.00001", "-123456789.120", "0.12345678901234567", "999999999999999999", "1e5"],
        ),
        ("numeric(8, 3)", &["1", "-99999.999", "0.0100", "NaN"]),
        ("float8", &["0.1", "-0", "1.", "123456789012345678901234567890", "1e-7"]),
        ("boolean", &["true", "false", "yes"]),
        ("date", &["0001-01-01", "2000-02-29", "9999-12-31", "Jan 8 1999"]),
        ("timestamp(2)", &["1999-12-31 23:59:59.995", "2024-01-01", "1900-03-01T00:00:00.125", "2024-01-01 10:00"]),
        ("timestamptz", &["1969-12-31T23:59:59.999999-15:59", "2024-03-31 02:30:00Z", "2024-03-31 02:30:00"]),
        ("uuid", &["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11", "a0eebc999c0b4ef8bb6d6bb9bd380a11"]),
        ("char(4)", &["a", "\\N", "é\t", "abcd  ", "z"]),
    ];

    #[tokio::test(flavor = "multi_thread")]
    async fn binary_formats_store_what_the_server_parses_from_text() {
        let server = Postgres::start_with(&[("timezone", "Europe/Berlin")]);
        let columns: String =
            SPELLINGS.iter().enumerate().map(|(index, (kind, _))| format!(", c{index} {kind}")).collect();
        let database = Database::new(&server.url()).unwrap();
        for (table, has_odd_rows) in [("plain", false), ("mixed", true)] {
            let row = |id: usize| {
                let cell = |(column, (_, texts)): (usize, &(&str, &'static [&str]))| match id % 9 {
                    0 => "",
                    _ if has_odd_rows && id == 3001 + 9 * column => texts[texts.len() - 1],
                    _ => texts[id % (texts.len() - 1)],
                };
                format!("{id},{}\n", SPELLINGS.iter().enumerate().map(cell).collect::<Vec<_>>().join(","))
            };
            let names: String = (0..SPELLINGS.len()).map(|index| format!(",c{index}")).collect();
            let dir = input("in.csv", format!("id{names}\n{}", (0..4000).map(row).collect::<String>()));
            let path = dir.path().join("in.csv");
            server.sql(&format!("CREATE TABLE {table} (id int PRIMARY KEY{columns})"));
            server.sql(&format!("\\copy {table} FROM '{}' CSV HEADER", path.display()));
            for mode in ["append", "upsert"] {
                let name = format!("{table}_{mode}");
                server.sql(&format!("CREATE TABLE {name} (LIKE {table} INCLUDING ALL)"));
                let sink = PostgresSink::table(&database, &name);
                let job = Job::named(&name).source(CsvSource::<BTreeMap<String, Option<SharedText>>>::new(&path));
                let job = job.sink(if mode == "upsert" { sink.upsert(["id"]) } else { sink });
                job.state_dir(dir.path().join(mode)).run().await.unwrap();
                let differences = format!("SELECT t::text FROM {table} t EXCEPT SELECT t::text FROM {name} t LIMIT 3");
                assert_eq!(server.sql(&differences), "", "{name}");
            }
        }
    }
}
