//! The Delta Lake and Iceberg sinks, read with Python's `deltalake` and PyIceberg.

use ratified_crash::job::{Api, Connector, JobSpec, Row};
use ratified_servers::{IcebergCatalog, table_tool::TableTool};
use serde_json::json;

use crate::case::{Checked, Destination, Harness};

/// Without a catalog, the tables are Delta tables.
struct Lake {
    catalog: Option<IcebergCatalog>,
    tool: TableTool,
}

impl Lake {
    fn start(catalog: Option<IcebergCatalog>) -> Self {
        let (format, uri) = catalog.as_ref().map_or(("delta", String::new()), |catalog| ("iceberg", catalog.url()));
        Self { tool: TableTool::start(format, json!({"uri": uri, "table": ""})), catalog }
    }
}

impl Destination for Lake {
    fn connector(&self) -> Connector {
        self.catalog.as_ref().map_or(Connector::Delta, |catalog| Connector::Iceberg(catalog.url()))
    }

    fn steps(&self) -> &[&str] {
        &["out.Copied", "out.ReceiptWritten", "out.Attempted"]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let uri = self.catalog.as_ref().map_or(job.dir.join(part).display().to_string(), IcebergCatalog::url);
        self.tool.call("open", json!([{"uri": uri, "table": format!("crash.{}", job.location(part))}]));
        let row = |line: &String| {
            let columns: Vec<_> = line.split(',').collect();
            Row { n: columns[0].parse().unwrap(), value: columns[1].parse().unwrap() }
        };
        // A table has no order.
        let mut rows: Vec<_> = self.tool.lines().iter().map(row).collect();
        rows.sort_by_key(|row| row.n);
        rows
    }
}

#[test]
fn every_api_survives_kills_with_delta() -> Checked {
    let mut harness = Harness::new(Lake::start(None));
    harness.catches_broken_sinks();
    harness.kill_everywhere(Api::Named)?;
    harness.kill_each(&[Api::New, Api::Engine, Api::Half])
}

#[test]
fn a_named_job_survives_kills_everywhere_with_iceberg() -> Checked {
    let mut harness = Harness::new(Lake::start(Some(IcebergCatalog::apache())));
    harness.catches_broken_sinks();
    harness.kill_everywhere(Api::Named)
}
