//! Reads back the entries of an open or aborted transaction, which only the admin API returns.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use chrono::DateTime;
use magnetar_proto::pb::{MessageMetadata, ServerError};
use reqwest::header::HeaderMap;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{batches::Batch, history::Attempt};
use crate::{
    admin::Response,
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
    wire::{Client, Producer, TxnId, batch},
};

pub(super) fn entry_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<EntryId, D::Error> {
    let text = String::deserialize(deserializer)?;
    EntryId::parse(&text).ok_or_else(|| D::Error::custom(format!("{text:?} is not a position")))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Log {
    #[serde(deserialize_with = "entry_id")]
    last_confirmed_entry: EntryId,
    ledgers: Vec<Ledger>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ledger {
    ledger_id: i64,
    /// 0 until the ledger is closed.
    entries: i64,
}

impl Log {
    fn ids(&self, first: EntryId, last: EntryId) -> Vec<EntryId> {
        let mut ids = Vec::new();
        for &Ledger { ledger_id, entries } in &self.ledgers {
            if !(first.0..=last.0).contains(&ledger_id) {
                continue;
            }
            let start = if ledger_id == first.0 { first.1 } else { 0 };
            let end = if ledger_id == self.last_confirmed_entry.0 { self.last_confirmed_entry.1 } else { entries - 1 };
            ids.extend((start..=end).map(|entry| EntryId(ledger_id, entry)).take_while(|id| *id <= last));
        }
        ids
    }
}

fn wrongly_missing(client: &Client, name: impl std::fmt::Display) -> Error {
    Error::Unavailable(format!(
        "the admin API at {} returned 404 for {name}, which exists; check the admin URL and any proxy in front of it",
        client.pulsar.admin
    ))
}

/// Checks a 404 for a partition over the binary protocol. A proxy that has lost its route returns that status too.
pub(super) async fn check_deleted(client: &Client, partition: &Topic) -> Result<()> {
    if client.partition_count(partition).await?.is_none() {
        return Ok(());
    }
    // Metadata also counts a deleted partition. A producer either fails on that, or recreates it for the retry.
    match Producer::open(client, partition, None).await {
        Err(error) if error.is(ServerError::TopicNotFound) => Ok(()),
        _ => Err(wrongly_missing(client, partition)),
    }
}

/// Reads an entry. It is missing only if its partition no longer lists it.
pub(super) async fn entry(client: &Client, partition: &Topic, id: EntryId) -> Result<Response<(HeaderMap, Bytes)>> {
    let response = client.admin.entry(partition, id).await?;
    if matches!(response, Response::Missing) && !ids(client, partition, id, id).await?.is_empty() {
        return Err(wrongly_missing(client, format!("entry {id} of {partition}")));
    }
    Ok(response)
}

/// The entries in this range that a partition still has. It is also empty without access to the admin API.
pub(super) async fn ids(client: &Client, partition: &Topic, first: EntryId, last: EntryId) -> Result<Vec<EntryId>> {
    let Some(stats) = client.admin.statistics(partition, "internalStats").await? else { return Ok(Vec::new()) };
    match serde_json::from_value::<Option<Log>>(stats).map_err(Error::protocol)? {
        Some(log) => Ok(log.ids(first, last)),
        None => check_deleted(client, partition).await.map(|()| Vec::new()),
    }
}

pub(super) struct Stored {
    headers: HeaderMap,
    payload: Bytes,
}

impl Stored {
    /// `None` if the entry is unreadable, or is not a message of this transaction.
    pub(super) async fn read(client: &Client, partition: &Topic, id: EntryId, txn: TxnId) -> Result<Option<Self>> {
        let Response::Found((headers, payload)) = entry(client, partition, id).await? else { return Ok(None) };
        let entry = Self { headers, payload };
        let is_own = entry.number("txnid-most-bits") == Some(txn.coordinator)
            && entry.number("txnid-least-bits") == Some(txn.number)
            && entry.header("marker-type").is_none();
        Ok(is_own.then_some(entry))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(format!("x-pulsar-{name}"))?.to_str().ok()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.header(name)?.parse().ok()
    }

    fn bytes(&self, name: &str) -> Result<Option<Bytes>> {
        self.header(name).map(|text| STANDARD.decode(text).map(Bytes::from)).transpose().map_err(Error::protocol)
    }

    /// The batch as the sink sent it.
    pub(super) fn into_batch(self) -> Result<Batch> {
        let count = self.number("num-batch-message").ok_or_else(|| Error::protocol("an entry has no batch size"))?;
        let deliver_at = self.header("deliver-at-time").map(DateTime::parse_from_rfc3339).transpose();
        // An HTTP header cannot hold every key.
        let first = batch::first(self.payload.clone()).map_err(Error::protocol)?;
        let metadata = MessageMetadata {
            partition_key: first.partition_key,
            partition_key_b64_encoded: first.partition_key_b64_encoded,
            ordering_key: self.bytes("base64-ordering-key")?,
            schema_version: self.bytes("base64-schema-version")?,
            deliver_at_time: deliver_at.map_err(Error::protocol)?.map(|time| time.timestamp_millis()),
            ..Default::default()
        };
        Ok(Batch::closed(metadata, self.payload.into(), count as usize))
    }
}

/// The value of a marker that has not committed.
pub(super) async fn marker(client: &Client, topic: &Topic, attempt: &Attempt) -> Result<Option<String>> {
    for id in ids(client, topic, attempt.at.next(), EntryId::LATEST).await? {
        if let Some(entry) = Stored::read(client, topic, id, attempt.txn).await? {
            return String::from_utf8(entry.payload.into()).map(Some).map_err(Error::protocol);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_spans_closed_empty_and_open_ledgers() {
        let stats = r#"{"lastConfirmedEntry": "9:1", "ledgers": [
            {"ledgerId": 4, "entries": 3}, {"ledgerId": 6, "entries": 0}, {"ledgerId": 9, "entries": 0}]}"#;
        let log: Log = serde_json::from_str(stats).unwrap();
        assert_eq!(log.ids(EntryId(4, 2), EntryId::LATEST), [EntryId(4, 2), EntryId(9, 0), EntryId(9, 1)]);
        assert_eq!(log.ids(EntryId(3, 5), EntryId(4, 0)), [EntryId(4, 0)]);
        assert_eq!(log.ids(EntryId(3, 5), EntryId(3, 5)), []);
    }
}
