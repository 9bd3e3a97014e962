//! Compares the resolution of seeded schema histories with fastavro's. `AVRO_SEEDS` sets their number.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use std::{env, process::Command, sync::Arc};

use ratified_avro::{Readers, Schema, read_datum};
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct History {
    versions: Vec<String>,
    /// The writer's version, the datum, and its value under the newest version.
    records: Vec<(usize, Vec<u8>, Value)>,
}

#[test]
fn every_value_equals_that_of_fastavro() {
    let seeds = env::var("AVRO_SEEDS").unwrap_or_else(|_| "300".to_owned());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/histories.py");
    let output = Command::new(ratified_servers::python()).args([script, &seeds]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let histories: Vec<History> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(histories.len().to_string(), seeds);
    for (seed, History { versions, records }) in histories.iter().enumerate() {
        let schemas: Vec<_> = versions.iter().map(|text| Arc::new(Schema::parse([text.as_str()]).unwrap())).collect();
        let newest = schemas.last().unwrap();
        let mut readers = Readers::default();
        readers.adopt(schemas.len() as u64 - 1, newest, true);
        for (version, datum, expected) in records {
            let writer = &schemas[*version];
            readers.adopt(*version as u64, writer, false);
            for resolved in [writer.resolved(newest, true), readers.resolve(writer)] {
                let value = read_datum::<Value>(&resolved, datum).map(|(value, _)| value);
                assert_eq!(value.as_ref(), Ok(expected), "seed {seed}, version {version} of {versions:#?}");
            }
        }
    }
}
