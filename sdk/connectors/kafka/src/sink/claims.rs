//! Stores a client's claims: the small records, such as ownership and commit records, that the runtime keeps in the
//! destination. Each has the key `<owner>#<key>` in the client's partition of the marker topic. Earlier releases ignore
//! such keys.
//!
//! Claims are read uncommitted, so an open transaction never delays them. The records of direct commits are in
//! [slots](crate::sink::slots). A slot is a reused key whose value names its record.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError,
    author::{ClaimStore, blocking},
    spi::{RecordChange, is_commit_record},
};

use super::{
    claim_log::{Records, stored_key},
    committer::KafkaCommitter,
    config::Settings,
    markers::Owner,
    slots,
};

/// The first byte of each value. It also keeps an empty value apart from a tombstone.
const VERSION: u8 = 1;

/// The Kafka record that stores a record of a direct commit.
pub(super) fn in_slot(settings: &Settings, owner: &Owner, key: &str, value: &[u8]) -> RecordChange {
    let slot = settings.slots.with(owner, |slots| slots.assign(key));
    (stored_key(owner, &slot), Some(slots::encode(key, value)))
}

pub(super) struct MarkerClaims {
    committer: KafkaCommitter,
    client: ClientName,
    owner: Owner,
}

impl MarkerClaims {
    pub(super) fn new(committer: KafkaCommitter, client: &ClientName) -> Self {
        Self { owner: committer.settings.owner(client), client: client.clone(), committer }
    }

    async fn read<T: Send + 'static>(&self, read: impl FnOnce(&Records) -> T + Send + 'static) -> Result<T, SinkError> {
        let settings = self.committer.settings.clone();
        let owner = self.owner.clone();
        blocking(move || {
            let log = settings.claim_logs.of(&owner);
            let records = log.current(&settings)?;
            Ok(read(&records))
        })
        .await
    }

    /// The Kafka records that remove a claim. Call [`removed`](Self::removed) once they are acknowledged. The claim is
    /// in a slot of this process, in an earlier writer's slot that only the log shows, or under its own key.
    pub(super) async fn tombstones(&self, key: &str) -> Result<Vec<RecordChange>, SinkError> {
        let settings = self.committer.settings.clone();
        let owner = self.owner.clone();
        let mut keys = Vec::from_iter(
            settings.slots.with(&owner, |slots| slots.find(key)).map(|slot| stored_key(&self.owner, &slot)),
        );
        if keys.is_empty() && is_commit_record(key) {
            let key = key.to_owned();
            keys = blocking(move || settings.claim_logs.of(&owner).stored_keys(&settings, &owner, &key)).await?;
        }
        if keys.is_empty() {
            keys.push(stored_key(&self.owner, key));
        }
        Ok(keys.into_iter().map(|key| (key, None)).collect())
    }

    pub(super) fn removed(&self, key: &str) {
        self.committer.settings.slots.with(&self.owner, |slots| slots.free(key));
    }

    async fn write(&self, (key, value): RecordChange) -> Result<(), SinkError> {
        let settings = &self.committer.settings;
        let offset = self.committer.write_record(&self.owner, &key, value.as_deref()).await?;
        settings.claim_logs.of(&self.owner).written(offset, &key, value.as_deref());
        Ok(())
    }
}

#[async_trait]
impl ClaimStore for MarkerClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let owner = self.owner.clone();
        let keys: BTreeSet<_> =
            self.read(move |records| records.of(&owner).map(|(key, ..)| key.to_owned()).collect()).await?;
        Ok(keys.into_iter().collect())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let owner = self.owner.clone();
        let wanted = key.to_owned();
        let find = move |records: &Records| {
            records.of(&owner).find(|(key, ..)| *key == wanted).map(|(.., value)| value.to_vec())
        };
        let Some(stored) = self.read(find).await? else { return Ok(None) };
        let value = match stored.as_slice() {
            [VERSION, value @ ..] => Some(value.to_vec()),
            other => slots::split(other).and_then(|(_, packed)| slots::unpack(packed)),
        };
        value.map(Some).ok_or_else(|| {
            SinkError::unusable(format!(
                "the record {} in Kafka topic {} has an unknown version; use the release that wrote it",
                stored_key(&self.owner, key),
                self.committer.settings.markers()
            ))
        })
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.committer.create_topics().await?;
        let settings = &self.committer.settings;
        let owner = &self.owner;
        // The runtime stores `done_<txn>` here if it had to wait for dead letters. If `commit_<txn>` is in a slot,
        // `done_<txn>` gets one too.
        let commit = key.replacen("done_", "commit_", 1);
        if settings.slots.with(owner, |slots| slots.find(&commit)).is_some() {
            return self.write(in_slot(settings, owner, key, value)).await;
        }
        self.write((stored_key(&self.owner, key), Some([&[VERSION], value].concat()))).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        if !self.committer.settings.has_marker_topic.load(Ordering::Relaxed) && self.get(key).await?.is_none() {
            return Ok(());
        }
        for tombstone in self.tombstones(key).await? {
            self.write(tombstone).await?;
        }
        self.removed(key);
        Ok(())
    }

    // `forget_epoch` has nothing to remove: the sink fences through the brokers, and stores no epoch.

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.committer.forget_commits(&self.client).await
    }
}
