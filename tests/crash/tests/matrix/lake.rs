//! The Delta Lake and Iceberg sinks, read with Python's `deltalake` and PyIceberg.

use std::fs;

use ratified_crash::job::{Api, Connector, JobSpec, LETTERS, OUT, Row};
use ratified_servers::{
    IcebergCatalog,
    proxy::{HttpProxy, Response},
    table_tool::TableTool,
};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};

use crate::{
    case::{Checked, Destination, Harness, backup, block_on},
    changes::{copy_dir, remove_dir},
    wrong_copies::{WrongCopy, blocked, cloned, connected},
};

const DELTA_LOG: &str = "_delta_log";

/// Without a catalog, the tables are Delta tables. A backup has only the log or the catalog, so the sink's own files
/// survive a restore.
pub(crate) struct Lake {
    catalog: Option<IcebergCatalog>,
    tool: TableTool,
    /// The name and the metadata file of each Iceberg table at the last backup.
    saved: Vec<(String, Value)>,
    denying: Option<HttpProxy>,
}

impl Lake {
    pub(crate) fn start(catalog: Option<IcebergCatalog>) -> Self {
        let (format, uri) = catalog.as_ref().map_or(("delta", String::new()), |catalog| ("iceberg", catalog.url()));
        Self {
            tool: TableTool::start(format, json!({"uri": uri, "table": ""})),
            catalog,
            saved: Vec::new(),
            denying: None,
        }
    }

    /// Sends a request about the namespace of the Iceberg tables. A missing table gives null.
    fn request(&self, method: Method, path: &str, body: Option<Value>) -> Value {
        let url = format!("{}/v1/namespaces/crash/{path}", self.catalog.as_ref().unwrap().url());
        let request = body.iter().fold(reqwest::Client::new().request(method, url), RequestBuilder::json);
        block_on(async {
            let response = request.send().await.unwrap();
            if response.status() == StatusCode::NOT_FOUND {
                return Value::Null;
            }
            response.error_for_status().unwrap().json().await.unwrap_or_default()
        })
    }
}

/// Parses the output of a table reader. A table has no order, so the rows are sorted.
pub(crate) fn parse_lines(lines: &[String]) -> Vec<Row> {
    let row = |line: &String| {
        let columns: Vec<_> = line.split(',').collect();
        Row { n: columns[0].parse().unwrap(), value: columns[1].parse().unwrap() }
    };
    let mut rows: Vec<_> = lines.iter().map(row).collect();
    rows.sort_by_key(|row| row.n);
    rows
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
        parse_lines(&self.tool.lines())
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        let Some(catalog) = &self.catalog else { return vec![cloned(job), blocked(job)] };
        let server = catalog.address();
        let denying = self.denying.insert(HttpProxy::start(move |request| match &*request.method {
            "GET" if request.path.contains("/config") => request.send(server),
            _ => Ok(Response::new(
                403,
                "application/json",
                r#"{"error": {"message": "denied", "type": "ForbiddenException", "code": 403}}"#,
            )),
        }));
        vec![("a denied login", connected(job, "denied", Connector::Iceberg(denying.url())))]
    }

    /// The files are newer than the backup.
    fn backs_up_staged_data(&self) -> bool {
        false
    }

    fn back_up(&mut self, job: &JobSpec) {
        self.saved.clear();
        for part in [OUT, LETTERS] {
            if self.catalog.is_none() {
                copy_dir(&job.dir.join(part).join(DELTA_LOG), &backup(job).join(part));
                continue;
            }
            let table = self.request(Method::GET, &format!("tables/{}", job.location(part)), None);
            self.saved.push((job.location(part), table["metadata-location"].clone()));
        }
    }

    fn restore(&mut self, job: &JobSpec) {
        if self.catalog.is_none() {
            for part in [OUT, LETTERS] {
                copy_dir(&backup(job).join(part), &job.dir.join(part).join(DELTA_LOG));
            }
            return;
        }
        self.recreate(job);
        // Only `Job::named` has a dead-letter table.
        for (name, metadata) in self.saved.iter().filter(|(_, metadata)| !metadata.is_null()) {
            self.request(Method::POST, "register", Some(json!({"name": name, "metadata-location": metadata})));
        }
    }

    /// Removes the files after a gap in a Delta log.
    fn repair(&self, job: &JobSpec, error: &str) -> bool {
        let Some((place, rest)) = error.split_once("lacks version ") else { return false };
        let missing: u64 = rest.split_once('.').unwrap().0.parse().unwrap();
        let part = [OUT, LETTERS].into_iter().find(|part| place.contains(&format!("/{part}/"))).unwrap();
        let mut later: Vec<_> = fs::read_dir(job.dir.join(part).join(DELTA_LOG)).unwrap().map(Result::unwrap).collect();
        later.retain(|file| {
            let name = file.file_name().into_string().unwrap();
            name.split('.').next().unwrap().parse().is_ok_and(|version: u64| version > missing)
        });
        later.iter().for_each(|file| fs::remove_file(file.path()).unwrap());
        !later.is_empty()
    }

    /// The job creates the tables again.
    fn recreate(&mut self, job: &JobSpec) {
        for part in [OUT, LETTERS] {
            match self.catalog {
                Some(_) => drop(self.request(Method::DELETE, &format!("tables/{}", job.location(part)), None)),
                None => remove_dir(&job.dir.join(part)),
            }
        }
    }
}

#[test]
#[cfg(feature = "delta")]
fn slow_jobs_survive_kills_and_changes_with_delta() -> Checked {
    let mut harness = Harness::new(Lake::start(None));
    harness.catches_broken_sinks();
    harness.kill_everywhere(Api::Named)?;
    harness.kill_each(&[Api::Engine, Api::Half])?;
    harness.survives_changes()
}

#[test]
#[cfg(feature = "iceberg")]
fn slow_a_named_job_survives_kills_and_changes_with_iceberg() -> Checked {
    let mut harness = Harness::new(Lake::start(Some(IcebergCatalog::apache())));
    harness.catches_broken_sinks();
    harness.kill_everywhere(Api::Named)?;
    harness.survives_changes()
}
