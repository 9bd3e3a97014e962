//! Stores *notes*: small records that can be written even when a topic's NATS stream, or its account, is full.
//!
//! A trim must append the readers' progress and the lanes' snapshots before it purges. A full stream rejects those
//! appends, so notes take their place (`reclaim.rs`).
//!
//! A full JetStream still creates consumers. Each note is therefore stored as the metadata of a JetStream consumer that
//! is never read. Such a consumer is only a container, and is unrelated to the topic's readers.

use ratified_protocol::{ClientName, Epoch};
use ratified_runtime::SinkError;
use ratified_topic_core::{Consumed, Position};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NatsLog;

const METADATA_KEY: &str = "ratified-note";
const CONSUMER_NOT_FOUND: u64 = 10_014;

/// Stored as JSON. Unknown fields are ignored; an incompatible change needs a new variant.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Note {
    /// How far the named topic reader `consumer` has read. The reader normally appends that to its own subject, its
    /// *lane*. `head` was the position of the lane's last message when the note was written. If the lane has grown
    /// since, it has newer progress, and the note is obsolete.
    Progress { consumer: ClientName, head: Option<Position>, consumed: Consumed },
    /// The older messages of a writing client's lane were purged, and the lane now starts at position `at`. The note
    /// replaces the snapshot that could not be appended. `fence` is the lowest epoch that may still write to the lane,
    /// which must survive the purge, or a fenced writer could write again.
    Base { at: Position, fence: Epoch },
}

impl Note {
    /// Returns the name of the JetStream consumer that holds this note.
    fn name(&self) -> String {
        match self {
            // Of the characters in a client name, JetStream rejects only the dot, so replace it.
            Self::Progress { consumer, .. } => format!("ratified-progress-{}", consumer.as_str().replace('.', "=")),
            Self::Base { at, .. } => format!("ratified-base-{at}"),
        }
    }
}

impl NatsLog {
    pub(super) async fn write_note(&self, note: &Note) -> Result<(), SinkError> {
        let stream = &self.api.stream;
        let name = note.name();
        let metadata = json!({METADATA_KEY: json!(note).to_string()});
        // The consumer's policies do not matter, because nobody reads from it.
        let config =
            json!({"durable_name": name, "ack_policy": "explicit", "deliver_policy": "new", "metadata": metadata});
        let body = json!({"stream_name": stream, "config": config});
        self.api.call(&format!("CONSUMER.CREATE.{stream}.{name}"), &body).await?;
        Ok(())
    }

    pub(super) async fn delete_note(&self, note: &Note) -> Result<(), SinkError> {
        match self.api.call(&format!("CONSUMER.DELETE.{}.{}", self.api.stream, note.name()), &Value::Null).await {
            Err(failure) if !failure.has_code(CONSUMER_NOT_FOUND) => Err(failure.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_notes(&self) -> Result<Vec<Note>, SinkError> {
        let info = self.stream_info(&Value::Null).await?;
        let consumer_count = info.pointer("/state/consumer_count").and_then(Value::as_u64).unwrap_or(0);
        let stream = &self.api.stream;
        let mut notes = Vec::new();
        let mut offset = 0;
        // A stream without consumers is never listed, so normal use needs no permission for the consumer API.
        while offset < consumer_count {
            let page = self.api.call(&format!("CONSUMER.LIST.{stream}"), &json!({"offset": offset})).await?;
            // A cluster lists the consumers that it cannot reach as missing. One of them might hold a note.
            if page.pointer("/missing/0").is_some() {
                return Err(SinkError::indeterminate(format!("consumers of NATS stream {stream} are unavailable")));
            }
            let Some(consumers) = page.get("consumers").and_then(Value::as_array).filter(|list| !list.is_empty())
            else {
                break;
            };
            offset += consumers.len() as u64;
            for consumer in consumers {
                let metadata = consumer.pointer("/config/metadata");
                let Some(text) = metadata.and_then(|metadata| metadata.get(METADATA_KEY)?.as_str()) else { continue };
                let note = serde_json::from_str(text).map_err(|error| {
                    SinkError::rejected(format!(
                        "cannot read a {METADATA_KEY} of NATS stream {stream}: {error}; upgrade Ratified"
                    ))
                })?;
                notes.push(note);
            }
        }
        Ok(notes)
    }
}
