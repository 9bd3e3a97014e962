//! Stores *notes*: small records that a trim needs while the stream or its account is too full to accept messages.
//!
//! JetStream still creates consumers then, so each note is the metadata of a JetStream consumer that is never read.
//! `reclaim.rs` explains how a trim uses them. A *lane* is the frames (messages) of one client or named topic consumer.
//!
//! A *trim* purges the topic's oldest frames. It normally first appends a *snapshot* of each lane's state. That
//! includes the lane's *fence*: the epoch below which the client's older processes may not write. "Consumer" has two
//! meanings here: a *topic consumer* is a reader of the topic whose progress limits trims, and a *JetStream consumer*
//! is only the container of a note.

use ratified_protocol::{ClientName, Epoch};
use ratified_topic::{Consumed, Position};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NatsLog;
use crate::error::SinkError;

const METADATA_KEY: &str = "ratified-note";
const CONSUMER_NOT_FOUND: u64 = 10_014;

/// Stored as JSON. Unknown fields are ignored; an incompatible change needs a new variant.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Note {
    /// The progress of a named topic consumer. It is valid only while the last frame of its lane is at `head`.
    Progress { consumer: ClientName, head: Option<Position>, consumed: Consumed },
    /// A client's lane was purged up to its frame at `at`. The note replaces the lane's snapshot, and keeps its fence.
    Base { at: Position, fence: Epoch },
}

impl Note {
    /// Returns the name of the JetStream consumer that holds this note.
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
        let stream = &self.api.stream;
        let name = note.name();
        let metadata = json!({METADATA_KEY: json!(note).to_string()});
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
