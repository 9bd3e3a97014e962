//! Small records that can be stored while the account is full: the metadata of idle JetStream consumers.

use ratified_protocol::{ClientName, Epoch};
use ratified_topic::{Consumed, Position};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NatsLog;
use crate::error::SinkError;

const KEY: &str = "ratified-note";
const CONSUMER_NOT_FOUND: u64 = 10_014;

/// Stored as JSON. Unknown fields are ignored; an incompatible change needs a new variant.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Note {
    /// A consumer's progress. It holds while its lane ends at `head`.
    Progress { consumer: ClientName, head: Option<Position>, consumed: Consumed },
    /// The frames of a lane before its frame `at` were trimmed.
    Base { at: Position, fence: Epoch },
}

impl Note {
    fn name(&self) -> String {
        match self {
            // Of the characters in a client name, JetStream rejects only the dot.
            Self::Progress { consumer, .. } => format!("ratified-progress-{}", consumer.as_str().replace('.', "=")),
            Self::Base { at, .. } => format!("ratified-base-{at}"),
        }
    }
}

impl NatsLog {
    pub(super) async fn write_note(&self, note: &Note) -> Result<(), SinkError> {
        let (stream, name) = (&self.api.stream, note.name());
        let metadata = json!({KEY: json!(note).to_string()});
        let config =
            json!({"durable_name": name, "ack_policy": "explicit", "deliver_policy": "new", "metadata": metadata});
        self.api
            .call(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}))
            .await?;
        Ok(())
    }

    pub(super) async fn delete_note(&self, note: &Note) -> Result<(), SinkError> {
        match self.api.call(&format!("CONSUMER.DELETE.{}.{}", self.api.stream, note.name()), &Value::Null).await {
            Err(failure) if !failure.has_code(CONSUMER_NOT_FOUND) => Err(failure.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_notes(&self) -> Result<Vec<Note>, SinkError> {
        let count = self.stream_info(&Value::Null).await?.pointer("/state/consumer_count").and_then(Value::as_u64);
        let (stream, mut notes, mut offset) = (&self.api.stream, Vec::new(), 0);
        while offset < count.unwrap_or(0) {
            let page = self.api.call(&format!("CONSUMER.LIST.{stream}"), &json!({"offset": offset})).await?;
            if page.pointer("/missing/0").is_some() {
                return Err(SinkError::indeterminate(format!("consumers of NATS stream {stream} are unavailable")));
            }
            let Some(page) = page.get("consumers").and_then(Value::as_array).filter(|page| !page.is_empty()) else {
                break;
            };
            offset += page.len() as u64;
            for text in page.iter().filter_map(|consumer| consumer.pointer("/config/metadata")?.get(KEY)?.as_str()) {
                notes.push(serde_json::from_str(text).map_err(|error| {
                    SinkError::rejected(format!(
                        "cannot read a {KEY} of NATS stream {stream}: {error}; upgrade Ratified"
                    ))
                })?);
            }
        }
        Ok(notes)
    }
}
