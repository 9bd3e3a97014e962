//! A small key-value store inside a topic's NATS stream. It holds a client's *claims*: the records by which a job
//! detects a second copy of itself, or lost commits. Because they are in the stream, they need no other permission than
//! messages do, and a restored stream has the claims that belong to its data.
//!
//! Each client's claims have their own NATS subject, called a *lane*. Every change appends one NATS message, a *frame*,
//! to that lane. The frame holds the new value and the whole *index*, which maps every key to the position (stream
//! sequence) of its value. For example, after `put(a)` at position 5 and `put(b)` at 9, the frame at 9 has the value of
//! `b` and the index `{a: 5, b: THIS_FRAME}`.
//!
//! An append is conditional on the lane's last frame. After a conflict, the change is retried with the newer index.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};
use ratified_runtime::{SinkError, author::ClaimStore};
use ratified_topic_core::{Data, Frame, FrameId, Item, LaneName, LaneState, Message, Position, TxnMarker};
use serde_json::{Value, json};
use uuid::{Builder, Uuid, Version};

use super::{NatsLog, api::StoredMessage, read::MESSAGE_NOT_FOUND, stream_config::STREAM_NOT_FOUND};
use crate::{
    damage::decode_frame,
    log::{AppendError, Log as _},
};

const SUFFIX: &str = "~claims";
/// In an index, stands for the frame that contains the index, whose position is unknown until it is appended.
const THIS_FRAME: Position = Position::new(0);

pub(super) struct ClaimLane {
    log: NatsLog,
    lane: LaneName,
}

/// The keys as of the lane's last frame.
#[derive(Default)]
struct Index {
    /// The position of that frame, or `None` if the lane is empty.
    head: Option<Position>,
    values: BTreeMap<String, Position>,
}

impl ClaimLane {
    pub(super) fn for_client(log: &NatsLog, client: &ClientName) -> Option<Self> {
        // The lane is named `<client>~<checksum>~claims`. A long client name is truncated to keep that within the
        // length limit, and the checksum of the full name keeps such names distinct.
        let name = client.as_str();
        let checksum = crc32fast::hash(name.as_bytes());
        let name = format!("{name:.180}~{checksum:08x}{SUFFIX}").parse().ok()?;
        Some(Self { log: log.clone(), lane: LaneName::Client(name) })
    }

    pub(super) fn is_claim_lane(lane: &LaneName) -> bool {
        matches!(lane, LaneName::Client(name) if name.as_str().ends_with(SUFFIX))
    }

    pub(super) async fn list_all(log: &NatsLog) -> Result<Vec<Self>, SinkError> {
        let lanes = log.all_lanes().await?.into_iter().filter(Self::is_claim_lane);
        Ok(lanes.map(|lane| Self { log: log.clone(), lane }).collect())
    }

    /// Appends a new copy of each current value that lies before `below`. A trim calls this before it purges the stream
    /// up to that position, so that the claims survive.
    pub(super) async fn copy_forward(&self, below: Position) -> Result<(), SinkError> {
        loop {
            let mut index = self.read_index().await?;
            let Some((key, at)) = index.values.iter().find(|(_, at)| **at < below) else { return Ok(()) };
            let key = key.clone();
            let value = self.read_value(*at).await?;
            match value {
                Some(_) => index.values.insert(key, THIS_FRAME),
                // The value's frame was already purged.
                None => index.values.remove(&key),
            };
            // After a conflict, the next iteration finds the same key again.
            self.append(index, value.unwrap_or_default()).await?;
        }
    }

    /// Frees space in a full stream: purges the lane's frames that precede both `cut` and every current value.
    ///
    /// The lane's last frame before `cut` stays too. A topic reader remembers the checksum of a frame that it has read,
    /// which may be this one, and fetches it again to check that the log was not replaced.
    pub(super) async fn purge_unused(&self, cut: Position) -> Result<(), SinkError> {
        let index = self.read_index().await?;
        let Some(last) = self.log.last_frame(&self.lane, Some(cut)).await? else { return Ok(()) };
        let keep_from = index.values.into_values().fold(last.at, Position::min);
        // With a `seq` of 0 or 1, NATS would purge the whole subject instead of the messages before `seq`.
        if keep_from.as_u64() > 1 {
            self.log.api.call_stream("PURGE", &json!({"filter": last.subject, "seq": keep_from})).await?;
        }
        Ok(())
    }

    /// Fetches a message from the leader, because a claim store must be strongly consistent.
    async fn fetch(&self, query: &Value) -> Result<Option<StoredMessage>, SinkError> {
        match self.log.api.get_from_leader(query).await {
            Ok(message) => Ok(Some(message)),
            Err(failure) if failure.has_code(MESSAGE_NOT_FOUND) => Ok(None),
            Err(failure) => {
                // If the stream is really gone, `stream_info` returns a permanent error.
                if failure.has_code(STREAM_NOT_FOUND) {
                    self.log.stream_info(&Value::Null).await?;
                }
                Err(failure.into())
            }
        }
    }

    async fn read_index(&self) -> Result<Index, SinkError> {
        let mut found = self.fetch(&json!({"last_by_subj": self.log.topic.subject(&self.lane)})).await?;
        // Any NATS client can publish to the subject. If the last message is not from this SDK, find the last that is.
        if let Some(foreign) = found.as_ref().filter(|message| self.log.lane_of(message).is_none()) {
            found = self.log.last_frame(&self.lane, Some(foreign.at)).await?;
        }
        let head = found.as_ref().map(|message| message.at);
        // The index is in the headers of the frame's topic message (see `encode_frame`). Walk back to the newest frame
        // that has such a message. Each header is a key with its value's position as a big-endian `u64`.
        while let Some(StoredMessage { at, payload, .. }) = found {
            let frame = decode_frame(&payload, at)?;
            let previous = frame.after;
            if let Some(message) = message_in(frame) {
                let parse_entry = |(key, position): (String, Bytes)| {
                    let position = Position::new(u64::from_be_bytes(*position.first_chunk()?));
                    Some((key, if position == THIS_FRAME { at } else { position }))
                };
                return Ok(Index { head, values: message.headers.into_iter().filter_map(parse_entry).collect() });
            }
            // An older release treats this lane as an ordinary one, so its trim appends a frame that has only a
            // snapshot of the lane's state. The index is then in an earlier frame.
            let Some(previous) = previous else { break };
            found = self.fetch(&json!({"seq": previous})).await?;
        }
        Ok(Index { head, ..Index::default() })
    }

    /// Reads the value in the frame at this position. Returns `None` if that frame was purged.
    async fn read_value(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
        let Some(stored) = self.fetch(&json!({"seq": at})).await? else { return Ok(None) };
        let frame = decode_frame(&stored.payload, at)?;
        Ok(message_in(frame).map(|message| message.payload))
    }

    /// Appends a changed index and its new value. Returns `false` if the lane has changed since the index was read.
    async fn append(&self, index: Index, value: Bytes) -> Result<bool, SinkError> {
        let after = index.head;
        let frame = encode_frame(index, value)?;
        let size = frame.len();
        let limit = self.log.max_frame_bytes;
        if size > limit {
            return Err(SinkError::rejected(format!(
                "a commit record of {size} bytes exceeds the message limit of {limit}; raise max_payload in NATS and \
                 max_msg_size of stream {}",
                self.log.api.stream
            )));
        }
        match self.log.append(&self.lane, after, frame).await {
            Ok(_) => Ok(true),
            Err(AppendError::Conflict) => Ok(false),
            Err(AppendError::Failed(error) | AppendError::Unknown(error)) => Err(error),
        }
    }
}

/// Topic readers of all releases see this frame, and must deliver nothing from it. It is therefore disguised as an
/// aborted transaction with one topic message, whose headers are the index and whose payload is the value.
fn encode_frame(Index { head, values }: Index, payload: Bytes) -> Result<Bytes, SinkError> {
    // No coordinator knows this dummy transaction. Its id is the random writer id, relabelled as a version 7 UUID
    // because `TxnId` requires that.
    let writer = Uuid::new_v4();
    let txn_id = Builder::from_bytes(writer.into_bytes()).with_version(Version::SortRand).into_uuid();
    let txn_id = TxnId::try_from(txn_id).map_err(SinkError::rejected)?;
    let headers = values.into_iter().map(|(key, at)| (key, at.as_u64().to_be_bytes().to_vec().into())).collect();
    let messages = vec![Message { key: None, headers, payload }];
    // A reader in log order waits at the message until it finds the transaction's marker, and ignores a marker without
    // `first`. That field is normally the position of the transaction's first frame, which is unknown before the
    // append. For an abort, any lower bound will do.
    let first = Some(head.unwrap_or_default().next());
    let items = vec![
        // An empty snapshot of the lane's state, which lets the lane be loaded without its earlier frames.
        Item::Snapshot(LaneState::default()),
        Item::Data(Data { txn_id, epoch: Epoch::FIRST, index: 0, messages }),
        Item::End(TxnMarker { txn_id, outcome: Outcome::Aborted, prepared: None, first }),
    ];
    Ok(Frame { id: FrameId { writer, counter: 0 }, after: head, previous_snapshot: head, items }.encode())
}

fn message_in(frame: Frame) -> Option<Message> {
    frame.items.into_iter().find_map(|item| if let Item::Data(mut data) = item { data.messages.pop() } else { None })
}

#[async_trait]
impl ClaimStore for ClaimLane {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        Ok(self.read_index().await?.values.into_keys().collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let mut purged_at = None;
        // A trim can move the value between the read of the index and that of the value, so read the index again. If it
        // still points to the same purged frame, the value is gone.
        while let Some(at) = self.read_index().await?.values.remove(key).filter(|at| Some(*at) != purged_at) {
            match self.read_value(at).await? {
                Some(value) => return Ok(Some(value.into())),
                None => purged_at = Some(at),
            }
        }
        Ok(None)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        loop {
            let mut index = self.read_index().await?;
            index.values.insert(key.to_owned(), THIS_FRAME);
            if self.append(index, Bytes::copy_from_slice(value)).await? {
                return Ok(());
            }
        }
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        loop {
            let mut index = self.read_index().await?;
            if index.values.remove(key).is_none() {
                return Ok(());
            }
            if self.append(index, Bytes::new()).await? {
                return Ok(());
            }
        }
    }
}
