//! The Delta Lake sink, checked by Python's `deltalake`.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod features;
mod overwrites;
mod rules;
mod s3;
#[path = "../../../lake/tests/suite/mod.rs"]
mod suite;

use ratified_delta::DeltaTable;
use ratified_servers::SeaweedFs;
use serde_json::{Value, json};
use tempfile::TempDir;

enum Delta {
    Local(TempDir),
    S3(SeaweedFs),
}

impl suite::Fixture for Delta {
    type Format = DeltaTable;
    const NAME: &str = "delta";

    fn start(s3: bool) -> Self {
        if s3 { Self::S3(s3::server()) } else { Self::Local(TempDir::with_prefix("delta tables ").unwrap()) }
    }

    fn table(&self, name: &str) -> DeltaTable {
        match self {
            Self::Local(dir) => DeltaTable::at(dir.path().join(name)),
            Self::S3(server) => s3::table(&format!("s3://lake/{name}"), server.address()),
        }
    }

    fn tool_config(&self, name: &str) -> Value {
        match self {
            Self::Local(dir) => json!({"uri": dir.path().join(name)}),
            Self::S3(server) => {
                json!({"uri": format!("s3://lake/{name}"), "properties": s3::options(server.address())})
            }
        }
    }
}

suite::tests!(Delta);
