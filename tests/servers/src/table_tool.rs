//! Independent readers and writers of lakehouse tables: Python's `deltalake`, PyIceberg and Spark.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{Mutex, PoisonError},
};

use serde_json::{Value, json};

use crate::{program::target, python};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lake");

/// A Python process that operates on one table at a time. Calls from several threads take turns.
#[derive(Debug)]
pub struct TableTool(Mutex<(Child, BufReader<ChildStdout>)>);

impl TableTool {
    /// Starts the tool for `format`, which is `delta` or `iceberg`. The table need not exist yet.
    ///
    /// # Panics
    /// If Python or a package is missing.
    pub fn start(format: &str, config: Value) -> Self {
        let mut command = Command::new(python());
        command.arg(format!("{SCRIPTS}/tool.py")).arg(format).env("AWS_EC2_METADATA_DISABLED", "true");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let tool = Self(Mutex::new((child, output)));
        tool.call("open", json!([config]));
        tool
    }

    /// Calls a function of `tool.py`, or a method of the format's `Table`, with an array of arguments. `open` switches
    /// to another table.
    ///
    /// # Panics
    /// If it raises an exception.
    pub fn call(&self, method: &str, arguments: Value) -> Value {
        let (child, output) = &mut *self.0.lock().unwrap();
        let request = format!("{}\n", json!([method, arguments]));
        child.stdin.as_mut().unwrap().write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        output.read_line(&mut response).unwrap();
        serde_json::from_str(&response)
            .unwrap_or_else(|_| panic!("the table tool failed in {method}; see its error above"))
    }

    /// Every row, as comma-separated values.
    ///
    /// # Panics
    /// If the table cannot be read.
    pub fn lines(&self) -> Vec<String> {
        serde_json::from_value(self.call("lines", json!([]))).unwrap()
    }

    /// Compares filtered reads with a full scan, for up to `values` values of each column. Returns the number of
    /// filters, and those whose results differ.
    ///
    /// # Panics
    /// If the table cannot be read.
    pub fn check_filters(&self, values: usize) -> (u64, Vec<String>) {
        serde_json::from_value(self.call("check_filters", json!([values]))).unwrap()
    }
}

impl Drop for TableTool {
    fn drop(&mut self) {
        let (child, _) = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Like [`TableTool::lines`], but reads a local table with Spark.
///
/// # Panics
/// As for [`spark`].
pub fn spark_lines(format: &str, config: &Value) -> Vec<String> {
    let [uri, table] = ["uri", "table"].map(|key| config[key].as_str().unwrap_or_default());
    match format {
        "delta" => spark("", &[format!("SELECT * FROM delta.`{uri}`")]),
        _ => spark(uri, &[format!("SELECT * FROM lake.{table}")]),
    }
}

/// Runs SQL in Spark, which Maven fetches on first use, and returns the rows of all `SELECT` statements. The Iceberg
/// catalog at `catalog` is named `lake`. Without one, Spark is set up for Delta Lake.
///
/// # Panics
/// If Spark cannot be installed or a statement fails.
pub fn spark(catalog: &str, statements: &[String]) -> Vec<String> {
    let mut command = Command::new(format!("{SCRIPTS}/spark/run"));
    let output = command.arg(target().join("spark")).arg(catalog).args(statements).output().unwrap();
    assert!(output.status.success(), "Spark failed: {}", crate::program::text(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter_map(|line| line.strip_prefix("row ")).map(str::to_owned).collect()
}
