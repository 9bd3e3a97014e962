//! The Iceberg sink against real catalogs, read back with PyIceberg.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod catalogs;
mod cleaners;
mod client;
mod errors;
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

#[tokio::test]
async fn a_copy_that_fails_after_status_200_is_not_committed() {
    let lake = suite::Lake::<IcebergCatalog>::start(true);
    let (endpoint, others): (Vec<_>, Vec<_>) =
        lake.fixture.properties().into_iter().partition(|(key, _)| key == "s3.endpoint");
    let s3 = endpoint[0].1.replace("http://", "").parse().unwrap();
    let table_at = |address| {
        let endpoint = ("s3.endpoint".to_owned(), format!("http://{address}"));
        IcebergTable::rest(lake.fixture.url(), "shop.t0").properties(others.iter().cloned().chain([endpoint]))
    };
    suite::copies::only_confirmed_copies_are_committed(&lake, s3, table_at).await;
}
