//! The Iceberg sink against real catalogs, read back with PyIceberg.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod catalogs;
mod cleaners;
mod client;
mod properties;
#[path = "../../../lake/tests/suite/mod.rs"]
mod suite;
mod tables;

use ratified_iceberg::IcebergTable;
use ratified_servers::IcebergCatalog;
use serde_json::{Value, json};

impl suite::Fixture for IcebergCatalog {
    type Format = IcebergTable;
    const NAME: &str = "iceberg";

    fn start(s3: bool) -> Self {
        if s3 { Self::seaweedfs() } else { Self::apache() }
    }

    fn table(&self, name: &str) -> IcebergTable {
        IcebergTable::rest(self.url(), format!("shop.{name}")).properties(self.properties())
    }

    fn tool_config(&self, name: &str) -> Value {
        json!({"uri": self.url(), "table": format!("shop.{name}"), "properties": self.properties()})
    }
}

suite::tests!(IcebergCatalog);
