//! Starts `compat-job`, and reads its output.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_servers::{Postgres, table_tool::TableTool};
use serde_json::{Value, json};

use crate::{Api, cdc, iceberg::WAREHOUSE, input::REJECTED, process::run, pulsar, python, server::Server};

/// One job of a scenario.
pub(crate) struct Job {
    pub(crate) case: &'static str,
    /// The step at which the job is killed.
    pub(crate) step: String,
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
}

impl Job {
    pub(crate) fn new(parent: &Path, case: &'static str, step: &str) -> Self {
        let name = format!("{case}-{step}");
        let dir = parent.join(&name);
        fs::create_dir_all(&dir).unwrap();
        Self { case, step: step.to_owned(), name, dir }
    }

    /// Whether `Job::named` first ran the job.
    pub(crate) fn is_named(&self) -> bool {
        self.case.starts_with("named-")
    }

    pub(crate) fn has_dead_letters(&self) -> bool {
        self.is_named() && !["direct-sqlx-clean", "migration"].contains(&self.kind())
    }

    pub(crate) fn captures_changes(&self) -> bool {
        ["changes", "documents-state", "gap", "migration", "mirror"].contains(&self.kind())
    }

    pub(crate) fn uses_sqlx(&self) -> bool {
        self.kind().starts_with("direct-sqlx")
    }

    /// Whether the output and the dead letters are in tables of one SQL database.
    pub(crate) fn has_letter_table(&self) -> bool {
        self.uses_sqlx() || self.kind().starts_with("direct-tables")
    }

    /// Whether the current code gives the job a commit row, which no earlier release can read.
    pub(crate) fn gets_commit_row(&self) -> bool {
        self.has_letter_table() || ["direct-postgres", "mirror"].contains(&self.kind())
    }

    pub(crate) fn has_embedded_coordinator(&self) -> bool {
        self.kind() == "embedded" || self.case.starts_with("named-statedir-")
    }

    pub(crate) fn is_diskless(&self) -> bool {
        self.case.starts_with("named-diskless-")
    }

    /// The case without its API and the place of its state.
    pub(crate) fn kind(&self) -> &'static str {
        self.case.trim_start_matches("named-").trim_start_matches("diskless-").trim_start_matches("statedir-")
    }

    /// Whether the sink keeps the order of the rows.
    pub(crate) fn is_ordered(&self) -> bool {
        let unordered = [
            "delta",
            "direct-deletes",
            "external-iceberg",
            "forgotten-deletes",
            "iceberg",
            "iceberg-state",
            "partitioned-files",
            "partitioned-objects",
            "redrive",
            "remembered-deletes",
            "shared",
        ];
        !unordered.contains(&self.kind()) && self.step != "rejected"
    }

    /// The name of the job's own table.
    pub(crate) fn identifier(&self) -> String {
        self.name.replace('-', "_")
    }

    pub(crate) fn create_local_tables(&self) {
        if ["direct-sqlite", "direct-target"].contains(&self.kind()) {
            python::sqlite(&self.dir.join("out.db"), "CREATE TABLE output (line); CREATE TABLE rejects (content)");
        }
    }

    pub(crate) fn command(&self, program: &Path, api: Api, coordinator: &str, batch: usize) -> Command {
        let is_converted =
            api == Api::Named && !self.is_named() && !["engine", "participant", "half"].contains(&self.case);
        let case = if is_converted { format!("named-{}", self.kind()) } else { self.case.to_owned() };
        let mut command = Command::new(program);
        command.args([&case, &self.name]).current_dir(&self.dir);
        command.env("COORDINATOR", coordinator).env("BATCH", batch.to_string()).env("WAREHOUSE", WAREHOUSE);
        if self.has_dead_letters() {
            command.env("REJECT", Path::new("..").join(REJECTED));
        }
        command
    }

    /// The rows published as files in one of the job's directories.
    pub(crate) fn published(&self, dir: &str) -> Vec<String> {
        json_lines(&self.published_text(dir))
    }

    /// The input rows that the published dead letters hold. Each source has its own format for them.
    pub(crate) fn dead_letters(&self, server: &Server, input: &[String]) -> Vec<String> {
        let content = |line| serde_json::from_str::<Value>(line).unwrap()["content"].as_str().unwrap().to_owned();
        let contents = match self.kind() {
            _ if self.has_letter_table() => {
                lines(&server.sql(&format!("SELECT content FROM {} ORDER BY id", self.identifier())))
            }
            "direct-sqlite" => python::sqlite(&self.dir.join("out.db"), "SELECT content FROM rejects ORDER BY rowid"),
            _ => self.published_text("rejects").lines().map(content).collect(),
        };
        let row_of = |content: &String| {
            let decoded = content.strip_prefix("base64:").map(|encoded| STANDARD.decode(encoded).unwrap());
            let content = String::from_utf8_lossy(decoded.as_deref().unwrap_or(content.as_bytes()));
            let holds = |row: &&String| content.contains(row.split(',').nth(1).unwrap());
            input.iter().find(holds).unwrap_or_else(|| panic!("no input row matches {content}")).clone()
        };
        contents.iter().map(row_of).collect()
    }

    /// The expiry of each hold on the job's state snapshots, in Unix seconds.
    pub(crate) fn hold_expiries(&self) -> Vec<u64> {
        let expiry =
            |path: &PathBuf| path.file_name()?.to_str()?.strip_suffix(".hold")?.split('.').next()?.parse().ok();
        self.files("state").iter().filter_map(expiry).collect()
    }

    pub(crate) fn files(&self, dir: &str) -> Vec<PathBuf> {
        files(&self.dir.join(dir))
    }

    pub(crate) fn published_text(&self, dir: &str) -> String {
        let is_record = |path: &Path| path.iter().any(|part| part == ".claims" || part == ".state");
        let files = self.files(dir).into_iter().filter(|path| !is_staged(path) && !is_record(path));
        // A running job's probe of the directory may vanish after the listing.
        files.filter_map(|path| fs::read_to_string(path).ok()).collect()
    }

    /// The files, markers and transactions that the job's sink still has staged.
    pub(crate) async fn staged(&self, server: &Server) -> Vec<String> {
        let name = &self.name;
        let mut staged = match server {
            Server::S3(server) => server.keys(&format!("{name}/_ratified/{name}")).await,
            _ if self.uses_sqlx() => {
                lines(&server.sql("SELECT name FROM ratified_sqlx_state WHERE name LIKE 'spool.%'"))
            }
            // The jobs of a coordinator on PostgreSQL write files, so the database has no control tables.
            Server::Postgres(_) if ["engine", "files"].contains(&self.kind()) => Vec::new(),
            Server::Postgres(server) => staged_in_postgres(server, name),
            Server::Cdc(server) if self.has_letter_table() => staged_in_postgres(server, name),
            Server::Cdc(server) => {
                lines(&server.sql(&format!("SELECT gid FROM pg_prepared_xacts WHERE gid LIKE '%{name}'")))
            }
            _ => Vec::new(),
        };
        let tables = ["", "external"].map(|below| files(&Path::new(WAREHOUSE).join(below).join(self.identifier())));
        let files = [files(&self.dir), tables.concat()].concat();
        staged.extend(files.iter().filter(|path| is_staged(path)).map(|path| path.display().to_string()));
        staged
    }
}

fn staged_in_postgres(server: &Postgres, job: &str) -> Vec<String> {
    lines(&server.sql(&format!(
        "SELECT gid FROM pg_prepared_xacts WHERE gid LIKE '%{job}';
         SELECT txn_id FROM ratified.staged WHERE client = '{job}'"
    )))
}

/// Returns the rows that each job has published, in order. Topics are read by `program`, since only the SDK can read
/// them.
pub(crate) async fn outputs(jobs: impl Iterator<Item = &Job>, server: &Server, program: &Path) -> Vec<Vec<String>> {
    let mut topics = BTreeMap::new();
    let mut outputs = Vec::new();
    let mut tool = None;
    for job in jobs {
        let case = job.kind();
        let Job { name, dir, .. } = job;
        outputs.push(match (case, server) {
            ("topic" | "nats" | "reset", _) => {
                let mut print = Command::new(program);
                lines(&run(print
                    .args([if case == "nats" { "print-nats" } else { "print-topic" }, name])
                    .current_dir(dir)
                    .env("SERVER", server.address())))
            }
            _ if job.has_letter_table()
                || ["prepared", "ledger", "direct-postgres", "pruned", "table-state"].contains(&case) =>
            {
                lines(&server.sql(&format!("SELECT line FROM output WHERE job = '{name}' ORDER BY id")))
            }
            ("direct-deletes", Server::Cdc(server)) => lines(&server.sql("SELECT line FROM versioned")),
            ("remembered-deletes" | "forgotten-deletes", Server::Postgres(server)) => lines(
                &server.sql(&format!("SELECT split_part(line, '|', 2) FROM versioned WHERE line LIKE '{name}|%'")),
            ),
            ("mirror" | "migration", Server::Cdc(server)) => {
                lines(&cdc::in_mirror(server, &format!("SELECT line FROM {} ORDER BY id", job.identifier())))
            }
            ("delta", _) => table_rows(&mut tool, case, json!({"uri": dir.join("table")})),
            (_, Server::Iceberg(server)) => {
                let table = format!("compat.{}", job.identifier());
                table_rows(&mut tool, "iceberg", json!({"uri": server.catalog.url(), "table": table}))
            }
            ("direct-sqlite" | "direct-target", _) => {
                python::sqlite(&dir.join("out.db"), "SELECT line FROM output ORDER BY rowid")
            }
            ("direct-pulsar", Server::Pulsar(server)) => server.values(&pulsar::topic(name)),
            ("kafka" | "spool" | "direct-kafka", Server::Kafka(server)) => {
                let topic = if case == "direct-kafka" { "direct" } else { "output" };
                let records = topics.entry(topic).or_insert_with(|| server.consume_committed(topic));
                let own = records.iter().filter(|record| record.key.as_ref() == Some(name));
                own.map(|record| record.value.clone().unwrap()).collect()
            }
            (_, Server::S3(server)) => {
                let mut rows = Vec::new();
                for key in server.keys(&format!("{name}/rows")).await {
                    rows.extend(json_lines(&server.get(&key).await));
                }
                rows
            }
            _ => job.published("out"),
        });
    }
    outputs
}

/// Reads a lake table with an independent reader, which is started once.
fn table_rows(tool: &mut Option<TableTool>, format: &str, table: Value) -> Vec<String> {
    let tool = tool.get_or_insert_with(|| TableTool::start(format, table.clone()));
    tool.call("open", json!([table]));
    serde_json::from_value(tool.call("column", json!(["line"]))).unwrap()
}

fn is_staged(path: &Path) -> bool {
    let has = |name| path.iter().any(|part| part == name);
    has(".staged")
        || has("spool")
        || (has("_ratified") && !["receipts", "claims", ".claims", "state"].into_iter().any(has))
}

/// The files below a directory, in order.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

pub(crate) fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

fn json_lines(text: &str) -> Vec<String> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
