//! Sends the requests of a job over the [`raw`](crate::raw) client.
//!
//! A client is the name under which a job owns transactions, like Kafka's `transactional.id`. Each process that opens
//! the client identifies itself with a UUID, its incarnation. A new incarnation gets the next epoch, which fences the
//! previous owner. Tests refer to transactions and incarnations by small numbers.

use serde_json::{Value, json};

use crate::raw::{Raw, Reply};

/// Returns the id of transaction `n`. Ids ascend with `n`, and end with `n` in hexadecimal.
pub fn id(n: u64) -> String {
    format!("0190f2c4-7a61-7000-8000-{n:012x}")
}

/// Returns the UUID of incarnation `n`.
pub fn incarnation(n: u64) -> String {
    format!("6b1c2e3f-0000-4000-8000-{n:012x}")
}

/// Serializes `body`, and pads it with spaces to exactly `bytes` bytes.
///
/// # Panics
/// If the body is already longer.
pub fn padded(body: &Value, bytes: usize) -> String {
    let mut text = body.to_string();
    text.push_str(&" ".repeat(bytes.checked_sub(text.len()).expect("the body exceeds the requested size")));
    text
}

/// One client in one epoch. Its methods add the epoch to each request that takes one.
#[derive(Debug, Clone)]
pub struct Session {
    /// The HTTP client.
    pub raw: Raw,
    /// The client's name.
    pub client: String,
    /// The epoch that `open` returned.
    pub epoch: u64,
}

impl Session {
    /// Opens the client as incarnation `n`, and creates the client if it does not exist.
    ///
    /// # Panics
    /// If the coordinator rejects the request.
    pub async fn open(raw: &Raw, client: &str, n: u64) -> Self {
        let body = json!({"incarnation": incarnation(n), "owner": format!("owner {n}"), "create": true});
        let reply = raw.post(&format!("/v1/clients/{client}/open"), body).await.ok(200);
        let epoch = reply["epoch"].as_u64().expect("an epoch");
        Self { raw: raw.clone(), client: client.to_owned(), epoch }
    }

    /// Returns the URL path of transaction `n`.
    pub fn path(&self, n: u64) -> String {
        format!("/v1/clients/{}/txns/{}", self.client, id(n))
    }

    /// Begins transaction `n`.
    pub async fn begin(&self, n: u64, body: Value) -> Reply {
        self.raw.put(&self.path(n), self.with_epoch(body)).await
    }

    /// Prepares transaction `n`.
    pub async fn prepare(&self, n: u64, body: Value) -> Reply {
        self.post(n, "prepare", body).await
    }

    /// Commits transaction `n`.
    pub async fn commit(&self, n: u64, body: Value) -> Reply {
        self.post(n, "commit", body).await
    }

    /// Aborts transaction `n`.
    pub async fn abort(&self, n: u64) -> Reply {
        self.post(n, "abort", json!({})).await
    }

    /// Restarts the timeout of transaction `n`.
    pub async fn keep_alive(&self, n: u64) -> Reply {
        self.post(n, "keep-alive", json!({})).await
    }

    /// Reads transaction `n`.
    pub async fn get(&self, n: u64) -> Reply {
        self.raw.get(&self.path(n)).await
    }

    /// Adds a participant to transaction `n`. The transaction stays unfinished until the participant acknowledges the
    /// outcome.
    pub async fn register(&self, n: u64, participant: &str) -> Reply {
        self.raw.put(&format!("{}/participants/{participant}", self.path(n)), self.with_epoch(json!({}))).await
    }

    /// Acknowledges that a participant has applied the outcome of transaction `n`.
    pub async fn ack(&self, n: u64, participant: &str, outcome: &str) -> Reply {
        let path = format!("{}/participants/{participant}/ack", self.path(n));
        self.raw.post(&path, json!({"outcome": outcome})).await
    }

    /// Decides transaction `n` as an operator. `outcome` is `COMMIT` or `ABORT`.
    pub async fn resolve(&self, n: u64, outcome: &str) -> Reply {
        let body = json!({"outcome": outcome, "reason": "test", "actor": "operator"});
        self.raw.post(&format!("{}/resolve", self.path(n)), body).await
    }

    /// Sends several operations in one request. An ordered batch stops at the first failure.
    pub async fn batch(&self, operations: Value, ordered: bool) -> Reply {
        let body = json!({"operations": operations, "ordered": ordered});
        self.raw.post(&format!("/v1/clients/{}/batch", self.client), body).await
    }

    /// Lists the client's outcomes in the preserver, which retains them for retried requests.
    pub async fn preserver(&self) -> Reply {
        self.raw.get(&format!("/v1/preserver/{}", self.client)).await
    }

    /// Reads the outcome of transaction `n` from the preserver.
    pub async fn preserved(&self, n: u64) -> Reply {
        self.raw.get(&format!("/v1/preserver/{}/{}", self.client, id(n))).await
    }

    /// Posts to an endpoint of transaction `n`, such as `commit`. Adds the session's epoch unless the body has one.
    pub async fn post(&self, n: u64, endpoint: &str, body: Value) -> Reply {
        self.raw.post(&format!("{}/{endpoint}", self.path(n)), self.with_epoch(body)).await
    }

    fn with_epoch(&self, mut body: Value) -> Value {
        let fields = body.as_object_mut().expect("a body is an object");
        fields.entry("epoch").or_insert_with(|| self.epoch.into());
        body
    }
}
