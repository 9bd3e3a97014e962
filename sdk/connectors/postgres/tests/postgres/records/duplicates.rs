//! A job that looks for duplicate keys in advance writes the same rows and dead letters as one that tries each row.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::author::{Wrapped, Wrapper};
use serde_json::{Value, json};

use super::*;

const RECORDS: i64 = 5000;
/// The end of a reason names its commit, and a failing row shows a value of the sequence.
const LETTERS: &str =
    "SELECT position, content, regexp_replace(reason, '( . letter: |Failing row).*', '') FROM letters ORDER BY n";
const PROBES: &str = "SELECT coalesce(sum(calls), 0) FROM stats.pg_stat_statements WHERE query LIKE 'SELECT n FROM%'";

/// A wrapper takes the plain path.
struct Plain;

impl<S: TwoPhaseSink> Wrapper<S> for Plain {}

/// Every hundredth record repeats a key, in some spelling. With `has_other_faults`, some have an invalid `v` too.
fn records(seed: u64, has_other_faults: bool) -> Vec<Value> {
    let mut random = StdRng::seed_from_u64(seed);
    let record = |number: i64| {
        let distance = [1, 30, RECORDS][random.random_range(0..3)];
        let key = if random.random_ratio(1, 100) { number - random.random_range(1..=distance) } else { number };
        let is_odd = has_other_faults && random.random_ratio(1, 700);
        let id = if is_odd && number % 2 == 0 { format!("0{}", number - 1) } else { key.to_string() };
        let code = (number % 7 > 0).then(|| format!("c\t{}", key.abs() * 7919 % 10_007));
        json!({"id": id, "code": code, "v": if is_odd && number % 2 == 1 { -number } else { number }})
    };
    (0..RECORDS).map(record).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_for_duplicates_gives_the_rows_and_dead_letters_of_the_plain_path() {
    let cases = [
        ("PRIMARY KEY (id)", false),
        ("PRIMARY KEY (id), CHECK (v >= 0)", true),
        ("UNIQUE (code, id)", false),
        ("UNIQUE (code), UNIQUE (id)", true),
    ];
    let mut shop = Shop::start_with(&[("fsync", "off"), ("shared_preload_libraries", "pg_stat_statements")]).await;
    shop.server.sql("CREATE SCHEMA stats; CREATE EXTENSION pg_stat_statements SCHEMA stats");
    for (seed, (constraints, has_other_faults)) in (1..).zip(cases) {
        let records = records(seed, has_other_faults);
        let mut results = Vec::new();
        for is_plain in [true, false] {
            shop.create(&format!(
                "CREATE TABLE t (n serial, id int, code text, v int, {constraints}); INSERT INTO t (id, v) SELECT \
                 generate_series(0, {RECORDS}, 400), 0; SELECT stats.pg_stat_statements_reset()"
            ));
            let sink = shop.table::<Value>().build().unwrap();
            let letters = match is_plain {
                true => shop.load(Wrapped::new(sink, Plain), &records, 3000).await,
                false => shop.load(sink, &records, 3000).await,
            };
            assert_eq!(shop.server.sql(PROBES) == "0", is_plain, "{constraints}");
            let rows = shop.server.sql("SELECT count(*), md5(string_agg((id, code, v)::text, '' ORDER BY n)) FROM t");
            results.push((letters.unwrap(), rows, shop.server.sql(LETTERS)));
        }
        assert!(results[0].0 > 20, "{constraints}");
        assert_eq!(results[0], results[1], "{constraints}");
    }
}
