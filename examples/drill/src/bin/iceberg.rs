//! The crash test of the Iceberg sink.

use std::{path::Path, process::ExitCode};

use ratified_drill::lake::{self, Address, Lakehouse};
use ratified_iceberg::IcebergTable;
use ratified_servers::IcebergCatalog;

struct Iceberg(IcebergCatalog);

impl Lakehouse for Iceberg {
    type Format = IcebergTable;
    const NAME: &str = "iceberg";
    const PARTITION_BY: &[&str] = &["day(sold_at)", "bucket(2, household)"];

    fn start(s3: bool) -> Self {
        Self(if s3 { IcebergCatalog::seaweedfs() } else { IcebergCatalog::apache() })
    }

    fn address(&self, _: &Path, name: &str) -> Address {
        Address { uri: self.0.url(), table: format!("drill.{name}"), properties: self.0.properties() }
    }

    fn table(address: &Address) -> IcebergTable {
        IcebergTable::rest(&address.uri, &address.table).properties(address.properties.clone())
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    lake::main::<Iceberg>().await
}
