//! Creates a topic's JetStream stream, and validates its settings on every connect.
//!
//! Readers rely on the stream never removing, changing or reordering messages by itself, so settings that allow that
//! are rejected.

use ratified_runtime::SinkError;
use ratified_topic_core::Limits;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    Durability,
    api::JetStreamApi,
    failure::{ErrorClass, RequestFailure, Stage},
    subjects::NatsTopic,
};

const ID_KEY: &str = "ratified-topic-id";
pub(super) const STREAM_NOT_FOUND: u64 = 10_059;
const STREAM_NAME_IN_USE: u64 = 10_058;
const MAX_BYTES_REQUIRED: u64 = 10_113;
const DEFAULT_MAX_BYTES: u64 = 1 << 30;
/// These limits are allowed, because with `discard: new` they reject writes and remove nothing.
const SIZE_LIMITS: [&str; 2] = ["max_bytes", "max_msg_size"];
const MIN_BYTES: u64 = Limits::MIN_LOG_FRAME_BYTES as u64;
const MIN_REPLICAS: u64 = 3;

/// Returns the settings that a new stream gets, and that an existing stream must have.
fn required_settings(topic: &NatsTopic) -> Value {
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

const FORBIDDEN_SETTINGS: [&str; 8] =
    ["deny_purge", "allow_rollup_hdrs", "allow_msg_ttl", "no_ack", "sealed", "mirror", "sources", "subject_transform"];

/// Opens or creates the stream. Returns the topic's id and the size of the largest message.
pub(super) async fn open_or_create(
    api: &JetStreamApi,
    topic: &NatsTopic,
    durability: Durability,
    max_bytes: Option<u64>,
) -> Result<(String, usize), SinkError> {
    let stream = &api.stream;
    let unsuitable =
        |reason: String| SinkError::rejected(format!("NATS stream {stream} cannot hold a topic: {reason}"));
    if let Some(bytes) = max_bytes.filter(|bytes| *bytes < MIN_BYTES) {
        return Err(unsuitable(format!("max_bytes is {bytes}; use at least {MIN_BYTES}")));
    }
    let mut info = api.call_stream("INFO", &Value::Null).await;
    if info.as_ref().is_err_and(|failure| failure.has_code(STREAM_NOT_FOUND)) {
        info = create(api, topic, durability, max_bytes).await;
        if info.as_ref().is_err_and(|failure| failure.has_code(MAX_BYTES_REQUIRED)) {
            let max_bytes = default_max_bytes(&api.call("INFO", &Value::Null).await?, replicas(durability));
            tracing::warn!(%stream, max_bytes, "the NATS account requires a stream size limit; using a default");
            info = create(api, topic, durability, Some(max_bytes)).await;
        }
        if let Err(RequestFailure::Rejected(rejection)) = &info
            && rejection.classify(Stage::Create) == ErrorClass::Permanent
        {
            return Err(SinkError::rejected(format!(
                "cannot create NATS stream {stream}: {rejection}; check max_bytes, the durability and the account's \
                 limits"
            )));
        }
    }
    let info = info.map_err(|failure| failure.into_error(Stage::Open))?;
    let config = info.get("config").unwrap_or(&Value::Null);
    let problems = find_problems(config, topic, durability);
    if !problems.is_empty() {
        return Err(unsuitable(format!("{}; edit the stream or use another topic name", problems.join(", "))));
    }
    let id =
        topic_id(&info).ok_or_else(|| unsuitable(format!("its metadata has no {ID_KEY}; set that to a new UUID")))?;
    let limits = SIZE_LIMITS.iter().filter_map(|name| usize::try_from(limit(config, name)?).ok());
    let max_message_bytes = limits.fold(api.client.server_info().max_payload, usize::min);
    Ok((id.to_owned(), max_message_bytes))
}

pub(super) fn topic_id(info: &Value) -> Option<&str> {
    info.pointer("/config/metadata")?.get(ID_KEY)?.as_str()
}

/// Returns a numeric setting, or `None` if it is unlimited, which NATS writes as -1 or 0.
fn limit(settings: &Value, name: &str) -> Option<u64> {
    settings.get(name)?.as_u64().filter(|limit| *limit > 0)
}

fn replicas(durability: Durability) -> u64 {
    if durability == Durability::Replicated { MIN_REPLICAS } else { 1 }
}

/// Chooses a size limit for an account that requires one. Leaves half of the unreserved quota to other streams.
fn default_max_bytes(account: &Value, replicas: u64) -> u64 {
    // An account has either one set of limits, or a tier of limits for each number of replicas (`R1`, `R3`).
    let tier = account.pointer(&format!("/tiers/R{replicas}")).unwrap_or(account);
    let limits = tier.get("limits").unwrap_or(&Value::Null);
    let reserved = limit(tier, "reserved_storage").unwrap_or(0);
    let share = limit(limits, "max_storage").map(|quota| (quota / replicas).saturating_sub(reserved) / 2);
    let stream_limit = limit(limits, "storage_max_stream_bytes");
    let max_bytes = DEFAULT_MAX_BYTES.min(share.unwrap_or(u64::MAX)).min(stream_limit.unwrap_or(u64::MAX));
    max_bytes.max(MIN_BYTES)
}

async fn create(
    api: &JetStreamApi,
    topic: &NatsTopic,
    durability: Durability,
    max_bytes: Option<u64>,
) -> Result<Value, RequestFailure> {
    let mut config = required_settings(topic);
    if let Some(config) = config.as_object_mut() {
        if let Some(bytes) = max_bytes {
            config.insert("max_bytes".to_owned(), json!(bytes));
        }
        config.insert("name".to_owned(), json!(api.stream));
        config.insert("num_replicas".to_owned(), json!(replicas(durability)));
        config.insert("metadata".to_owned(), json!({ID_KEY: Uuid::new_v4().to_string()}));
    }
    match api.call_stream("CREATE", &config).await {
        // Another process has created the stream meanwhile.
        Err(RequestFailure::Rejected(rejection)) if rejection.code == STREAM_NAME_IN_USE => {
            api.call_stream("INFO", &Value::Null).await
        }
        created => created,
    }
}

fn find_problems(config: &Value, topic: &NatsTopic, durability: Durability) -> Vec<String> {
    let setting = |name: &str| config.get(name).cloned().unwrap_or(Value::Null);
    let mut problems = Vec::new();
    for (name, value) in required_settings(topic).as_object().into_iter().flatten() {
        if setting(name) != *value {
            problems.push(format!("{name} is {}, not {value}", setting(name)));
        }
    }
    for name in SIZE_LIMITS {
        if let Some(bytes) = limit(config, name).filter(|bytes| *bytes < MIN_BYTES) {
            problems.push(format!("{name} is {bytes}, less than {MIN_BYTES}"));
        }
    }
    for name in FORBIDDEN_SETTINGS {
        if !matches!(setting(name), Value::Null | Value::Bool(false)) {
            problems.push(format!("{name} is set"));
        }
    }
    if setting("persist_mode") == "async" {
        problems.push("persist_mode is async, which acknowledges unwritten data".to_owned());
    }
    let replicas = setting("num_replicas").as_u64().unwrap_or(1);
    if durability == Durability::Replicated && replicas < MIN_REPLICAS {
        problems.push(format!("num_replicas is {replicas}, and Durability::Replicated needs {MIN_REPLICAS}"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_that_could_lose_messages_is_reported() {
        let topic: NatsTopic = "orders".parse().unwrap();
        let mut config = required_settings(&topic);
        assert_eq!(find_problems(&config, &topic, Durability::SyncAlways), Vec::<String>::new());
        let too_few_replicas = "num_replicas is 1, and Durability::Replicated needs 3";
        assert_eq!(find_problems(&config, &topic, Durability::Replicated), [too_few_replicas]);
        let object = config.as_object_mut().unwrap();
        object.insert("max_age".to_owned(), json!(1000));
        object.insert("sealed".to_owned(), json!(true));
        object.insert("persist_mode".to_owned(), json!("async"));
        let problems =
            ["max_age is 1000, not 0", "sealed is set", "persist_mode is async, which acknowledges unwritten data"];
        assert_eq!(find_problems(&config, &topic, Durability::SyncAlways), problems);
    }
}
