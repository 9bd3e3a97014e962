//! Coordinators on an etcd that is secured, misconfigured or faulty. This file holds the shared helpers.

mod health;
mod identity;
mod proxy;
mod security;

use std::{thread, time::Duration};

use ratified_servers::{Etcd, process::wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{Node, id, txn};

/// Starts a node of a cluster with one partition and a short lease. `settings` override the defaults.
fn start(dir: &TempDir, index: usize, etcd: &Etcd, settings: &[&str]) -> Node {
    Node::start_with(dir.path(), index, etcd, &[&["partitions=1", "lease_ttl_seconds=2"], settings].concat())
}

/// Polls until the condition holds. `description` names it in the timeout message.
fn until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, || {
        if condition() {
            return Some(());
        }
        thread::sleep(Duration::from_millis(50));
        None
    });
}

impl Node {
    fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, &Value::Null).unwrap_or_else(|| panic!("no response to {path}: {}", self.log()))
    }

    fn log(&self) -> String {
        self.launcher.log()
    }

    /// Repeats a request until it succeeds, as the SDK does.
    fn retry(&self, method: &str, path: &str, body: &Value) {
        until(path, || self.send(method, path, body).is_some_and(|(status, _)| status < 300));
    }

    fn begin_retrying(&self, number: usize) {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        self.retry("POST", "/v1/clients/c/open", &open);
        self.retry("PUT", &txn(&id(number)), &json!({"epoch": 1}));
    }

    fn commit_retrying(&self, number: usize) {
        self.begin_retrying(number);
        self.retry("POST", &format!("{}/commit", txn(&id(number))), &json!({"epoch": 1}));
    }

    /// Returns a transaction's state from the first response that is not a 503.
    fn state(&self, number: usize) -> Value {
        let found = || Some(self.get(&txn(&id(number)))).filter(|(status, _)| *status != 503);
        wait_for("the transaction", found).1["state"].clone()
    }

    /// Waits until `/metrics` has exactly this line.
    fn await_metric(&self, sample: &str) {
        let client = ratified_servers::http::client().build().unwrap();
        let runtime = Runtime::new().unwrap();
        let scrape = async || client.get(format!("{}/metrics", self.base)).send().await?.text().await;
        until(sample, || runtime.block_on(scrape()).unwrap().lines().any(|line| line == sample));
    }

    /// Waits for a warning in the overview, which `ratify status` and the dashboard show.
    fn await_warning(&self, text: &str) {
        until(text, || self.get("/v1/overview").1["warnings"].to_string().contains(text));
    }

    fn await_log(&self, text: &str) {
        until(text, || self.log().contains(text));
    }

    /// Waits for the process to exit, and checks its exit code and that it logged `message`.
    fn assert_exits(mut self, code: i32, message: &str) {
        let status = wait_for(message, || self.launcher.try_wait().unwrap());
        assert!(status.code() == Some(code) && self.log().contains(message), "{status}, {message}: {}", self.log());
    }
}
