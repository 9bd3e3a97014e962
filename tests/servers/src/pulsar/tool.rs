//! Requests to Apache's Java client and to the admin API, through `Tool.java`.

use std::{
    io::Write as _,
    net::{Ipv4Addr, TcpStream},
    sync::atomic::{AtomicU32, Ordering},
};

use serde_json::{Value, json};

use super::{Pulsar, TOKEN_SECRET};
use crate::process::wait_for;

impl Pulsar {
    /// Runs a command of `Tool.java`.
    ///
    /// # Errors
    /// The Java client's exception.
    pub fn try_call(&self, request: &Value) -> Result<Value, String> {
        self.call_at(0, request)
    }

    fn call_at(&self, node: usize, request: &Value) -> Result<Value, String> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.nodes[node].tool)).unwrap();
        stream.write_all(format!("{request}\n").as_bytes()).unwrap();
        let mut response: Value = serde_json::from_reader(std::io::BufReader::new(stream)).unwrap();
        if let Some(error) = response["error"].as_str() {
            return Err(error.to_owned());
        }
        Ok(response["result"].take())
    }

    /// Like [`try_call`](Self::try_call), but panics.
    pub fn call(&self, request: &Value) -> Value {
        self.try_call(request).unwrap_or_else(|error| panic!("{} failed: {error}", request["command"]))
    }

    /// Calls a path below `/admin/`.
    ///
    /// # Errors
    /// The status and the body of a response that is not a success.
    pub fn try_admin(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        self.try_admin_at(0, method, path, body)
    }

    pub(super) fn try_admin_at(&self, node: usize, method: &str, path: &str, body: &str) -> Result<Value, String> {
        let response =
            self.call_at(node, &json!({"command": "admin", "method": method, "path": path, "body": body}))?;
        let status = response[0].as_u64().unwrap();
        let body = response[1].as_str().unwrap();
        if status < 300 { Ok(serde_json::from_str(body).unwrap_or_default()) } else { Err(format!("{status} {body}")) }
    }

    /// Like [`try_admin`](Self::try_admin), but panics.
    pub fn admin(&self, method: &str, path: &str, body: &str) -> Value {
        self.try_admin(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Calls a path below that of a topic, which has the form `tenant/namespace/name`.
    pub fn topic_admin(&self, method: &str, topic: &str, path: &str, body: &str) -> Value {
        self.admin(method, &format!("v2/persistent/{topic}{path}"), body)
    }

    /// Creates a namespace with a new name, and returns it as `public/name`.
    pub fn create_namespace(&self) -> String {
        let namespace = format!("public/{}", new_name());
        self.admin("PUT", &format!("v2/namespaces/{namespace}"), r#"{"replication_clusters": ["standalone"]}"#);
        namespace
    }

    /// Creates a topic with a new name in the default namespace, and a subscription `keep` that retains its messages.
    pub fn create_topic(&self, partitions: u32) -> String {
        let topic = format!("public/default/{}", new_name());
        self.create_named_topic(&topic, partitions);
        self.topic_admin("PUT", &topic, "/subscription/keep", "");
        topic
    }

    /// Creates a topic without subscriptions. With 0 partitions, it is not partitioned.
    pub fn create_named_topic(&self, topic: &str, partitions: u32) {
        match partitions {
            0 => self.topic_admin("PUT", topic, "", ""),
            _ => self.topic_admin("PUT", topic, "/partitions", &partitions.to_string()),
        };
    }

    /// Deletes a topic with its subscriptions.
    pub fn delete_topic(&self, topic: &str) {
        if self.try_admin("DELETE", &format!("v2/persistent/{topic}/partitions?force=true"), "").is_err() {
            self.topic_admin("DELETE", topic, "?force=true", "");
        }
    }

    /// Produces values without keys, in batches of this many.
    pub fn produce(&self, topic: &str, batch: usize, values: impl IntoIterator<Item = impl ToString>) {
        let messages: Vec<_> = values.into_iter().map(|value| json!({"value": value.to_string()})).collect();
        self.call(&json!({"command": "produce", "topic": topic, "batch": batch, "messages": messages}));
    }

    /// The committed messages, each with `partition`, `key`, `value`, `properties`, `event_time` and `deliver_at`.
    pub fn read(&self, topic: &str) -> Vec<Value> {
        serde_json::from_value(self.call(&json!({"command": "read", "topic": topic}))).unwrap()
    }

    /// The values of the committed messages, one partition after another.
    pub fn values(&self, topic: &str) -> Vec<String> {
        self.read(topic).iter().map(|message| message["value"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// The number of committed messages.
    pub fn count(&self, topic: &str) -> u64 {
        self.call(&json!({"command": "read", "topic": topic, "only_count": true})).as_u64().unwrap()
    }

    /// A token of the shared broker that expires after this many seconds.
    pub fn token(&self, role: &str, seconds: u64) -> String {
        let request = json!({"command": "token", "role": role, "seconds": seconds, "secret": TOKEN_SECRET});
        self.call(&request).as_str().unwrap().to_owned()
    }

    /// Makes the first broker acknowledge the next commit or abort on this partition without delivering it.
    pub fn drop_next_end(&self, partition: &str) {
        self.call(&json!({"command": "drop_next_end", "topic": partition}));
    }

    /// The number of commits and aborts that the first broker has dropped on partitions whose names contain this text.
    pub fn dropped_ends(&self, text: &str) -> u64 {
        let counts = self.call(&json!({"command": "dropped_ends"}));
        let matching = counts.as_object().unwrap().iter().filter(|(partition, _)| partition.contains(text));
        matching.map(|(_, count)| count.as_u64().unwrap()).sum()
    }

    /// The bundle of a topic or partition.
    pub fn bundle(&self, topic: &str) -> String {
        let path = format!("../lookup/v2/topic/persistent/{topic}/bundle");
        let response = self.call(&json!({"command": "admin", "method": "GET", "path": path, "body": ""}));
        response[1].as_str().unwrap().trim_matches('"').to_owned()
    }

    /// Moves the bundle of a topic or partition to a broker of a [cluster](Self::cluster).
    pub fn move_topic(&self, topic: &str, node: usize) {
        let (namespace, _) = topic.rsplit_once('/').unwrap();
        let lookup = format!("../lookup/v2/topic/persistent/{topic}");
        wait_for("the topic to move", || {
            if self.try_admin("GET", &lookup, "").ok()?["brokerUrl"] == self.url_of(node) {
                return Some(());
            }
            let bundle = self.bundle(topic);
            let unload = format!(
                "v2/namespaces/{namespace}/{bundle}/unload?destinationBroker=127.0.0.1:{}",
                self.nodes[node].admin
            );
            // The next lookup shows whether this worked.
            let _ = self.try_admin("PUT", &unload, "");
            None
        });
    }
}

fn new_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("t{}n{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}
