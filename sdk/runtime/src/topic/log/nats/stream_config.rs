//! What a stream must be to carry a topic: made so, and verified each time.

use ratified_topic::Limits;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    Durability,
    api::{JetStreamApi, RequestFailure},
    subjects::NatsTopic,
};
use crate::error::SinkError;

/// Where the id of the topic stands among the stream's metadata.
const ID: &str = "ratified-topic-id";
pub(super) const STREAM_NOT_FOUND: u64 = 10_059;
const STREAM_NAME_IN_USE: u64 = 10_058;
const MAX_BYTES_REQUIRED: u64 = 10_113;
/// The cluster is incomplete, lacks peers, is unavailable or has no leader.
const CLUSTER_NOT_READY: [u64; 4] = [10_004, 10_005, 10_008, 10_009];
const DEFAULT_MAX_BYTES: u64 = 1 << 30;
/// With `discard: new` these reject writes and remove nothing.
const SIZE_LIMITS: [&str; 2] = ["max_bytes", "max_msg_size"];
const LEAST_BYTES: u64 = Limits::MIN_LOG_FRAME_BYTES as u64;
const LEAST_REPLICAS: u64 = 3;

/// What is set, and must be. Whatever would remove, change or reorder messages by itself breaks what readers rely on.
fn demanded(topic: &NatsTopic) -> Value {
    json!({
        "subjects": [topic.wildcard_subject()],
        "storage": "file",
        "retention": "limits",
        "discard": "new",
        "max_msgs": -1,
        "max_age": 0,
        "max_msgs_per_subject": -1,
        "allow_direct": true,
        "deny_delete": true,
    })
}

/// What must not be.
const UNWANTED: [&str; 8] =
    ["deny_purge", "allow_rollup_hdrs", "allow_msg_ttl", "no_ack", "sealed", "mirror", "sources", "subject_transform"];

/// Opens or creates the stream. Returns the topic's id and the size of the largest message.
pub(super) async fn open_or_create(
    api: &JetStreamApi,
    topic: &NatsTopic,
    durability: Durability,
    max_bytes: Option<u64>,
) -> Result<(String, usize), SinkError> {
    let stream = &api.stream;
    let unfit = |why: String| SinkError::rejected(format!("NATS stream {stream} cannot hold a topic: {why}"));
    if let Some(bytes) = max_bytes.filter(|bytes| *bytes < LEAST_BYTES) {
        return Err(unfit(format!("max_bytes is {bytes}; use at least {LEAST_BYTES}")));
    }
    let mut info = api.call_stream("INFO", &Value::Null).await;
    if info.as_ref().is_err_and(|failure| failure.has_code(STREAM_NOT_FOUND)) {
        info = create(api, topic, durability, max_bytes).await;
        if info.as_ref().is_err_and(|failure| failure.has_code(MAX_BYTES_REQUIRED)) {
            let max_bytes = default_max_bytes(&api.call("INFO", &Value::Null).await?, replicas(durability));
            tracing::warn!(%stream, max_bytes, "the NATS account requires a stream size limit; using a default");
            info = create(api, topic, durability, Some(max_bytes)).await;
        }
        if let Err(RequestFailure::Rejected(refused)) = &info
            && !CLUSTER_NOT_READY.contains(&refused.code)
        {
            return Err(SinkError::rejected(format!(
                "cannot create NATS stream {stream}: {refused}; check max_bytes, the durability and the account's limits"
            )));
        }
    }
    let info = info?;
    let config = info.get("config").unwrap_or(&Value::Null);
    let wrong = check(config, topic, durability);
    if !wrong.is_empty() {
        return Err(unfit(format!("{}; edit the stream or use another topic name", wrong.join(", "))));
    }
    let id = topic_id(&info).ok_or_else(|| unfit(format!("its metadata has no {ID}; set that to a new UUID")))?;
    let limits = SIZE_LIMITS.iter().filter_map(|name| usize::try_from(limit(config, name)?).ok());
    Ok((id.to_owned(), limits.fold(api.client.server_info().max_payload, usize::min)))
}

pub(super) fn topic_id(info: &Value) -> Option<&str> {
    info.pointer("/config/metadata")?.get(ID)?.as_str()
}

/// NATS writes "unlimited" as -1 or 0.
fn limit(settings: &Value, name: &str) -> Option<u64> {
    settings.get(name)?.as_u64().filter(|limit| *limit > 0)
}

fn replicas(durability: Durability) -> u64 {
    if durability == Durability::Replicated { LEAST_REPLICAS } else { 1 }
}

/// Leaves half of the account's unreserved quota to other streams.
fn default_max_bytes(account: &Value, replicas: u64) -> u64 {
    let tier = account.pointer(&format!("/tiers/R{replicas}")).unwrap_or(account);
    let limits = tier.get("limits").unwrap_or(&Value::Null);
    let reserved = limit(tier, "reserved_storage").unwrap_or(0);
    let share = limit(limits, "max_storage").map(|quota| (quota / replicas).saturating_sub(reserved) / 2);
    share
        .into_iter()
        .chain(limit(limits, "storage_max_stream_bytes"))
        .fold(DEFAULT_MAX_BYTES, u64::min)
        .max(LEAST_BYTES)
}

async fn create(
    api: &JetStreamApi,
    topic: &NatsTopic,
    durability: Durability,
    max_bytes: Option<u64>,
) -> Result<Value, RequestFailure> {
    let mut config = demanded(topic);
    if let Some(config) = config.as_object_mut() {
        config.extend(max_bytes.map(|bytes| ("max_bytes".to_owned(), json!(bytes))));
        config.insert("name".to_owned(), json!(api.stream));
        config.insert("num_replicas".to_owned(), json!(replicas(durability)));
        config.insert("metadata".to_owned(), json!({ID: Uuid::new_v4().to_string()}));
    }
    match api.call_stream("CREATE", &config).await {
        // Another process was faster.
        Err(RequestFailure::Rejected(refused)) if refused.code == STREAM_NAME_IN_USE => {
            api.call_stream("INFO", &Value::Null).await
        }
        created => created,
    }
}

fn check(config: &Value, topic: &NatsTopic, durability: Durability) -> Vec<String> {
    let found = |name: &str| config.get(name).cloned().unwrap_or(Value::Null);
    let mut wrong = Vec::new();
    for (name, value) in demanded(topic).as_object().into_iter().flatten() {
        if found(name) != *value {
            wrong.push(format!("{name} is {}, not {value}", found(name)));
        }
    }
    for name in SIZE_LIMITS {
        if let Some(bytes) = limit(config, name).filter(|bytes| *bytes < LEAST_BYTES) {
            wrong.push(format!("{name} is {bytes}, less than {LEAST_BYTES}"));
        }
    }
    for name in UNWANTED {
        if !matches!(found(name), Value::Null | Value::Bool(false)) {
            wrong.push(format!("{name} is set"));
        }
    }
    if found("persist_mode") == "async" {
        wrong.push("persist_mode is async, which acknowledges unwritten data".to_owned());
    }
    let replicas = found("num_replicas").as_u64().unwrap_or(1);
    if durability == Durability::Replicated && replicas < LEAST_REPLICAS {
        wrong.push(format!("num_replicas is {replicas}, and Durability::Replicated needs {LEAST_REPLICAS}"));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_forgets_by_itself_is_refused_with_each_reason() {
        let topic: NatsTopic = "orders".parse().unwrap();
        let mut config = demanded(&topic);
        assert_eq!(check(&config, &topic, Durability::SyncAlways), Vec::<String>::new());
        let one = "num_replicas is 1, and Durability::Replicated needs 3";
        assert_eq!(check(&config, &topic, Durability::Replicated), [one]);
        let object = config.as_object_mut().unwrap();
        object.insert("max_age".to_owned(), json!(1000));
        object.insert("sealed".to_owned(), json!(true));
        object.insert("persist_mode".to_owned(), json!("async"));
        let wrong =
            ["max_age is 1000, not 0", "sealed is set", "persist_mode is async, which acknowledges unwritten data"];
        assert_eq!(check(&config, &topic, Durability::SyncAlways), wrong);
    }
}
