//! One table of source cases, for both a directory and a bucket.

use ratified_servers::Moto;

use self::Step::{Loads, Put, Remove, Reports, Stops};
use super::*;
use crate::{
    buckets::{command_at, send},
    deliveries::ids,
};

enum Step {
    Put(&'static str, &'static str),
    Remove(&'static str),
    /// The arguments, and all ids in the output afterwards.
    Loads(&'static str, &'static [u64]),
    /// The arguments, and a part of the report.
    Reports(&'static str, &'static str),
    /// The arguments, and a part of the error.
    Stops(&'static str, &'static str),
}

/// Stands for a Parquet file with the id 1.
const PARQUET: &str = "parquet";
const TABLE: &str = "is a Delta Lake or Iceberg table";

const CASES: &[(&str, &[Step])] = &[
    (
        "delta",
        &[
            Put("t/_delta_log/0.json", "{}"),
            Put("t/day=1/a.parquet", PARQUET),
            Stops("t/day=1/*.parquet", TABLE),
            Stops("t/day=1/a.parquet", TABLE),
        ],
    ),
    ("iceberg", &[Put("t/metadata/v1.metadata.json", "{}"), Put("t/data/a.parquet", PARQUET), Stops("t/data", TABLE)]),
    (
        "second-table",
        &[
            Put("a/_delta_log/0.json", "{}"),
            Put("b/_delta_log/0.json", "{}"),
            Put("b/a.parquet", PARQUET),
            Stops("*/*.parquet", TABLE),
        ],
    ),
    (
        "beside-a-table",
        &[
            Put("t/_delta_log/0.json", "{}"),
            Put("t2/old_delta_log/0.json", "{}"),
            Put("t2/old.parquet", PARQUET),
            Loads("t2/*.parquet", &[1]),
        ],
    ),
    (
        "unreadable",
        &[
            Put("a.parquet", "this file is damaged"),
            Put("b.parquet", PARQUET),
            Stops("*.parquet", "a.parquet"),
            Loads("*.parquet --set-aside-bad-files", &[1]),
        ],
    ),
    (
        "rewrite",
        &[
            Put("a.csv", "note,id\nx,1\n"),
            Loads("*.csv", &[1]),
            Put("a.csv", "note,id\nx,1\nx,2\n"),
            Loads("*.csv", &[1, 2]),
            Put("a.csv", "note,id\ny,3\n"),
            Stops("*.csv --on-rewrite resume", "a.csv"),
            Reports("*.csv", "is read in full again"),
            Loads("*.csv", &[1, 2, 3]),
        ],
    ),
    (
        "removal",
        &[
            Put("a.csv", "note,id\nx,1\n"),
            Loads("*.csv", &[1]),
            Remove("a.csv"),
            Loads("*.csv", &[1]),
            Put("b.csv", "note,id\ny,2\n"),
            Loads("*.csv", &[1, 2]),
        ],
    ),
    (
        "formats",
        &[
            Put("in/unload_1", PARQUET),
            Put("in/q.csv", "note,id\nx,2\n"),
            Put("in/q.csv.index", "\n\x04hive,id\0\n\x04hive,9\n"),
            Put("in/events-1", "{\"id\":\"3\"}\n"),
            Put("in/backfill.json", "{\"id\":\"4\"}\n"),
            Put("in/about.json", "{\n  \"id\": \"9\"\n}\n"),
            Loads("in", &[1, 2, 3, 4]),
            Put("in/export", "note;id\nx;5\n"),
            Loads("in", &[1, 2, 3, 4, 5]),
        ],
    ),
    ("no-match", &[Put("a.csv", "note,id\nx,1\n"), Stops("*.tsv", "match")]),
];

fn run_cases(bucket: Option<&Moto>) {
    let scratch = tempdir().unwrap();
    python(&scratch, "import pyarrow, pyarrow.parquet as p; p.write_table(pyarrow.table({'id': ['1']}), 'file')");
    let parquet = fs::read(scratch.path().join("file")).unwrap();
    for (case, steps) in CASES {
        let dir = tempdir().unwrap();
        let load = |arguments: &str| match bucket {
            Some(server) => run(&mut command_at(&dir, server.address(), &format!("s3://data/{case}/{arguments} out"))),
            None => ingest(&dir, &format!("{case}/{arguments} out --settle-time 0")),
        };
        let path = |name: &str| dir.path().join(case).join(name);
        let bytes = |content: &'static str| if content == PARQUET { &parquet[..] } else { content.as_bytes() };
        for step in *steps {
            match (step, bucket) {
                (Put(name, content), Some(server)) => {
                    drop(send(server.address(), "PUT", &format!("{case}/{name}"), bytes(content)))
                }
                (Put(name, content), None) => {
                    fs::create_dir_all(path(name).parent().unwrap()).unwrap();
                    // Like an upload, this replaces the file.
                    fs::write(path(".next"), bytes(content)).unwrap();
                    fs::rename(path(".next"), path(name)).unwrap();
                }
                (Remove(name), Some(server)) => drop(send(server.address(), "DELETE", &format!("{case}/{name}"), "")),
                (Remove(name), None) => fs::remove_file(path(name)).unwrap(),
                (Loads(arguments, expected), _) => {
                    assert_eq!(load(arguments).map(|_| ids(&dir)), Ok(expected.to_vec()), "{case}")
                }
                (Reports(arguments, expected), _) => {
                    let report = load(arguments).unwrap();
                    assert!(report.contains(expected), "{case}: {report}");
                }
                (Stops(arguments, expected), _) => {
                    let result = load(arguments);
                    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{case}: {result:?}");
                }
            }
        }
    }
}

#[test]
fn a_directory_passes_the_source_cases() {
    run_cases(None);
}

#[test]
fn a_bucket_passes_the_source_cases() {
    let server = Moto::start();
    server.make_bucket("data");
    run_cases(Some(&server));
}
