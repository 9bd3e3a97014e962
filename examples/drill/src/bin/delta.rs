//! The crash test of the Delta Lake sink.

use std::{path::Path, process::ExitCode};

use ratified_delta::DeltaTable;
use ratified_drill::lake::{self, Address, Lakehouse};
use ratified_servers::SeaweedFs;

struct Delta(Option<SeaweedFs>);

impl Lakehouse for Delta {
    type Format = DeltaTable;
    const NAME: &str = "delta";
    const PARTITION_BY: &[&str] = &["week"];

    fn start(s3: bool) -> Self {
        Self(s3.then(SeaweedFs::start).inspect(|server| server.make_bucket("lake")))
    }

    fn address(&self, dir: &Path, name: &str) -> Address {
        let Some(server) = &self.0 else {
            return Address {
                uri: dir.join(name).display().to_string(),
                table: name.to_owned(),
                properties: Vec::new(),
            };
        };
        let properties = [
            ("aws_endpoint", &*format!("http://{}", server.address())),
            ("aws_allow_http", "true"),
            ("aws_region", "us-east-1"),
            ("aws_access_key_id", "drill"),
            ("aws_secret_access_key", "secret"),
            ("aws_skip_signature", "true"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
        Address { uri: format!("s3://lake/{name}"), table: name.to_owned(), properties: properties.into() }
    }

    fn table(address: &Address) -> DeltaTable {
        address
            .properties
            .iter()
            .fold(DeltaTable::at(&address.uri), |table, (key, value)| table.storage_option(key, value))
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    lake::main::<Delta>().await
}
