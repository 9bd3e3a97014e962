//! A client's claims, in a lane of their own. They need no other permission than messages do, and a restored stream has
//! the claims that belong to its data.
//!
//! Every change appends a frame with one message. Its headers map all keys to the frames that hold their values, and its
//! payload is the new value. The same frame aborts that message, so readers of all releases skip it.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};
use ratified_topic::{
    Frame, LaneName, LaneState, Message, Position,
    frame::{Data, FrameId, Item, TxnMarker},
};
use serde_json::{Value, json};
use uuid::{Builder, Uuid, Version};

use super::{NatsLog, api::StoredMessage, read::MESSAGE_NOT_FOUND, stream_config::STREAM_NOT_FOUND};
use crate::{
    connector::ClaimStore,
    error::SinkError,
    topic::log::{AppendError, Log as _},
};

const SUFFIX: &str = "~claims";
/// In an index, the position of the frame that contains it.
const THIS_FRAME: Position = Position::new(0);

pub(super) struct ClaimLane {
    log: NatsLog,
    lane: LaneName,
}

/// The records as of the lane's last frame.
#[derive(Default)]
struct Index {
    head: Option<Position>,
    values: BTreeMap<String, Position>,
}

impl ClaimLane {
    pub(super) fn for_client(log: &NatsLog, client: &ClientName) -> Option<Self> {
        // The checksum keeps apart names that are too long to take the suffix.
        let (name, checksum) = (client.as_str(), crc32fast::hash(client.as_str().as_bytes()));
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

    /// Rewrites the records that a trim below this position would remove.
    pub(super) async fn copy_forward(&self, below: Position) -> Result<(), SinkError> {
        loop {
            let mut index = self.index().await?;
            let Some((key, at)) = index.values.iter().find(|(_, at)| **at < below) else { return Ok(()) };
            let (key, value) = (key.clone(), self.value(*at).await?);
            match value {
                Some(_) => index.values.insert(key, THIS_FRAME),
                None => index.values.remove(&key),
            };
            self.append(index, value.unwrap_or_default()).await?;
        }
    }

    /// Frees the superseded frames before `cut`, without writing. The last of them may be a reader's anchor, and stays.
    pub(super) async fn purge_unused(&self, cut: Position) -> Result<(), SinkError> {
        let index = self.index().await?;
        let Some(last) = self.log.last_frame(&self.lane, Some(cut)).await? else { return Ok(()) };
        let keep = index.values.into_values().fold(last.at, Position::min);
        if keep.as_u64() > 1 {
            self.log.api.call_stream("PURGE", &json!({"filter": last.subject, "seq": keep})).await?;
        }
        Ok(())
    }

    async fn fetch(&self, what: &Value) -> Result<Option<StoredMessage>, SinkError> {
        match self.log.api.get_from_leader(what).await {
            Ok(message) => Ok(Some(message)),
            Err(failure) if failure.has_code(MESSAGE_NOT_FOUND) => Ok(None),
            Err(failure) => {
                if failure.has_code(STREAM_NOT_FOUND) {
                    self.log.stream_info(&Value::Null).await?;
                }
                Err(failure.into())
            }
        }
    }

    async fn index(&self) -> Result<Index, SinkError> {
        let mut found = self.fetch(&json!({"last_by_subj": self.log.topic.subject(&self.lane)})).await?;
        if let Some(stray) = found.as_ref().filter(|message| self.log.lane_of(message).is_none()) {
            found = self.log.last_frame(&self.lane, Some(stray.at)).await?;
        }
        let head = found.as_ref().map(|message| message.at);
        while let Some(StoredMessage { at, payload, .. }) = found {
            let frame = Frame::decode(&payload).map_err(|damaged| damaged.at(at))?;
            let previous = frame.after;
            if let Some(message) = message_in(frame) {
                let entry = |(key, position): (String, Bytes)| {
                    let position = Position::new(u64::from_be_bytes(*position.first_chunk()?));
                    Some((key, if position == THIS_FRAME { at } else { position }))
                };
                return Ok(Index { head, values: message.headers.into_iter().filter_map(entry).collect() });
            }
            // A trim by an earlier release appends a bare checkpoint.
            let Some(previous) = previous else { break };
            found = self.fetch(&json!({"seq": previous})).await?;
        }
        Ok(Index { head, ..Index::default() })
    }

    async fn value(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
        let Some(stored) = self.fetch(&json!({"seq": at})).await? else { return Ok(None) };
        let frame = Frame::decode(&stored.payload).map_err(|damaged| damaged.at(at))?;
        Ok(message_in(frame).map(|message| message.payload))
    }

    /// Returns `false` if the lane has changed since the index was read.
    async fn append(&self, index: Index, value: Bytes) -> Result<bool, SinkError> {
        let (after, frame) = (index.head, encode(index, value)?);
        let (size, limit) = (frame.len(), self.log.max_frame_bytes);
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

fn encode(Index { head, values }: Index, payload: Bytes) -> Result<Bytes, SinkError> {
    let writer = Uuid::new_v4();
    let txn_id = Builder::from_bytes(writer.into_bytes()).with_version(Version::SortRand).into_uuid();
    let txn_id = TxnId::try_from(txn_id).map_err(SinkError::rejected)?;
    let headers = values.into_iter().map(|(key, at)| (key, at.as_u64().to_be_bytes().to_vec().into())).collect();
    let messages = vec![Message { key: None, headers, payload }];
    // Readers in log order ignore an outcome without `first`. Any lower bound will do for an abort.
    let first = Some(head.unwrap_or_default().next());
    let items = vec![
        Item::Checkpoint(LaneState::default()),
        Item::Data(Data { txn_id, epoch: Epoch::FIRST, index: 0, messages }),
        Item::End(TxnMarker { txn_id, outcome: Outcome::Aborted, prepared: None, first }),
    ];
    Ok(Frame { id: FrameId { writer, counter: 0 }, after: head, checkpoint: head, items }.encode())
}

fn message_in(frame: Frame) -> Option<Message> {
    frame.items.into_iter().find_map(|item| if let Item::Data(mut data) = item { data.messages.pop() } else { None })
}

#[async_trait]
impl ClaimStore for ClaimLane {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        Ok(self.index().await?.values.into_keys().collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let mut missing = None;
        // A trim can move the value between the two reads.
        while let Some(at) = self.index().await?.values.remove(key).filter(|at| Some(*at) != missing) {
            match self.value(at).await? {
                Some(value) => return Ok(Some(value.into())),
                None => missing = Some(at),
            }
        }
        Ok(None)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        loop {
            let mut index = self.index().await?;
            index.values.insert(key.to_owned(), THIS_FRAME);
            if self.append(index, Bytes::copy_from_slice(value)).await? {
                return Ok(());
            }
        }
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        loop {
            let mut index = self.index().await?;
            if index.values.remove(key).is_none() || self.append(index, Bytes::new()).await? {
                return Ok(());
            }
        }
    }
}
