//! One client's staging directory: `staged/<txn>/` holds files and their note, `receipts/` the proof of commits, and
//! `claims/` a job's claim records. A *note* lists a transaction's files. The *head* is the table's own record of the
//! client's last commit, and *claim records* name the job's owner and its last commit.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use object_store::{ObjectMeta, PutPayload, path::Path};
use ratified_runtime::{ClientName, SinkError, TxnId, spi::not_as_staged};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use crate::{
    format::{DataFile, Table},
    memory::Known,
    settings::Settings,
    storage::{Storage, age},
    stored::{Base64, ClaimCopies, Note, Receipt},
};

const CONCURRENT_REQUESTS: usize = 16;
/// A file that moves between stores passes through memory.
const CONCURRENT_TRANSFERS: usize = 2;

/// Whether another attempt may have copied a transaction's files to their final names, and then appended them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierAttempt {
    Impossible,
    Possible,
}

pub(crate) enum Proof {
    Receipt(Receipt),
    /// An empty file, by which an operator accepts that the commit is missing.
    Waived,
}

impl Proof {
    pub(crate) fn into_receipt(self) -> Option<Receipt> {
        match self {
            Self::Receipt(receipt) => Some(receipt),
            Self::Waived => None,
        }
    }
}

pub(crate) struct Staging {
    pub(crate) storage: Storage,
    root: Path,
    /// `root` as handles store it. By default it is relative to the table, which can therefore be moved.
    pub(crate) location: String,
    /// The name of the client's head in the table.
    pub(crate) key: String,
}

impl Staging {
    pub(crate) fn new(storage: &Storage, settings: &Settings, client: &ClientName) -> Result<Self, SinkError> {
        let key = head_key(settings, client);
        // Hadoop rejects some characters of client names, and some file systems ignore case.
        let own = format!("{}/{}-{}", settings.name, client.as_str().replace([':', '@', '~'], "_"), digest(&key));
        Self::at(storage, settings, key, &own)
    }

    fn at(storage: &Storage, settings: &Settings, key: String, own: &str) -> Result<Self, SinkError> {
        if let Some(separate) = settings.staging_storage()? {
            let inside = format!("{}/{own}", digest(storage.url().as_str()));
            let root = separate.path(&inside);
            let location = format!("{}{inside}", separate.url());
            return Ok(Self { storage: separate, root, location, key });
        }
        let (root, location) = match &settings.staging_prefix {
            None => {
                let location = format!("_ratified/{own}");
                (storage.path(&location), location)
            }
            Some(prefix) => {
                let location = format!("/{}/{}/{own}", prefix.trim_matches('/'), digest(storage.url().path()));
                (Path::parse(&location).map_err(SinkError::unusable)?, location)
            }
        };
        Ok(Self { storage: storage.clone(), root, location, key })
    }

    /// The clients of the same sink, by their directories. A name with a replaced character is not recovered.
    pub(crate) async fn clients(&self) -> Result<Vec<ClientName>, SinkError> {
        let mut parts: Vec<_> = self.root.parts().collect();
        parts.pop();
        let directories = self.storage.subdirectories(&Path::from_iter(parts)).await?;
        Ok(directories.iter().filter_map(|name| name.rsplit_once('-')?.0.parse().ok()).collect())
    }

    pub(crate) fn file_stem(&self, txn: TxnId) -> String {
        format!("part-{txn}-{}", digest(&self.key))
    }

    pub(crate) fn note_path(&self, txn: TxnId) -> Path {
        self.directory(txn).join("note.json")
    }

    fn receipts_path(&self) -> Path {
        self.root.clone().join("receipts")
    }

    pub(crate) fn receipt_path(&self, txn: TxnId) -> Path {
        self.receipts_path().join(format!("{txn}.json"))
    }

    fn claims_path(&self) -> Path {
        self.root.clone().join("claims")
    }

    fn directory(&self, txn: TxnId) -> Path {
        self.root.clone().join("staged").join(txn.to_string())
    }

    fn file_path(&self, txn: TxnId, index: usize) -> Path {
        self.directory(txn).join(format!("{index:05}.staged"))
    }

    pub(crate) async fn write_files(&self, txn: TxnId, files: Vec<(usize, PutPayload)>) -> Result<(), SinkError> {
        let write = |(index, content)| async move { self.storage.write(&self.file_path(txn, index), content).await };
        stream::iter(files).map(Ok).try_for_each_concurrent(CONCURRENT_REQUESTS, write).await
    }

    /// Copies the staged files to their final names. Returns `Impossible` if no copy can have existed before.
    pub(crate) async fn publish(
        &self,
        table: &dyn Table,
        txn: TxnId,
        files: &[DataFile],
        earlier: EarlierAttempt,
    ) -> Result<EarlierAttempt, SinkError> {
        let targets = files.iter().map(|file| table.locate(&file.path).map(|(storage, to)| (storage, to, file.bytes)));
        let targets = targets.collect::<Result<Vec<_>, _>>()?;
        let is_within_store = targets.iter().all(|(storage, ..)| storage.is_same_store(&self.storage));
        let copy = |(index, (storage, to, bytes)): (usize, (Storage, Path, u64))| async move {
            let from = self.file_path(txn, index);
            if earlier == EarlierAttempt::Impossible && self.storage.copy_in_bucket(&from, &storage, &to).await {
                return Ok(false);
            }
            self.storage.publish(&from, &storage, &to, bytes).await
        };
        let limit = if is_within_store { CONCURRENT_REQUESTS } else { CONCURRENT_TRANSFERS };
        let copies = stream::iter(targets).enumerate().map(copy).buffer_unordered(limit);
        let may_have_existed = copies.try_fold(false, |any, existed| future::ok(any || existed)).await?;
        Ok(if may_have_existed { EarlierAttempt::Possible } else { EarlierAttempt::Impossible })
    }

    /// Returns the note's checksum.
    pub(crate) async fn write_note(&self, txn: TxnId, note: &Note) -> Result<u32, SinkError> {
        let bytes = serde_json::to_vec(note).map_err(SinkError::unusable)?;
        let crc32 = crc32fast::hash(&bytes);
        self.storage.write(&self.note_path(txn), bytes.into()).await?;
        Ok(crc32)
    }

    pub(crate) async fn note(&self, txn: TxnId, crc32: u32) -> Result<Option<Note>, SinkError> {
        let path = self.note_path(txn);
        let Some(bytes) = self.storage.read(&path).await? else { return Ok(None) };
        if crc32fast::hash(&bytes) != crc32 {
            return Err(not_as_staged(&self.storage.display(&path), "file", "its checksum differs"));
        }
        decode(&self.storage.display(&path), &bytes).map(Some)
    }

    /// Deletes the note first, so that no note lists a deleted file.
    pub(crate) async fn remove(&self, txn: TxnId) -> Result<(), SinkError> {
        self.storage.delete(vec![self.note_path(txn)]).await?;
        self.storage.delete_directory(&self.directory(txn)).await
    }

    /// Like [`remove`](Self::remove), with this many files and in any order. The transaction must have its receipt,
    /// which keeps a commit from using the note.
    pub(crate) async fn remove_published(&self, txn: TxnId, files: usize) -> Result<(), SinkError> {
        let files = (0..files).map(|index| self.file_path(txn, index));
        if self.storage.delete_in_bulk([self.note_path(txn)].into_iter().chain(files).collect()).await {
            return Ok(());
        }
        self.remove(txn).await
    }

    pub(crate) async fn staged(&self) -> Result<BTreeSet<TxnId>, SinkError> {
        let names = self.storage.subdirectories(&self.root.clone().join("staged")).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    pub(crate) async fn write_receipt(&self, txn: TxnId, receipt: &Receipt) -> Result<(), SinkError> {
        let bytes = serde_json::to_vec(receipt).map_err(SinkError::unusable)?;
        self.storage.write(&self.receipt_path(txn), bytes.into()).await
    }

    pub(crate) async fn proof(&self, txn: TxnId) -> Result<Option<Proof>, SinkError> {
        let path = self.receipt_path(txn);
        let Some(bytes) = self.storage.read(&path).await? else { return Ok(None) };
        Ok(Some(if bytes.trim_ascii().is_empty() {
            Proof::Waived
        } else {
            Proof::Receipt(decode(&self.storage.display(&path), &bytes)?)
        }))
    }

    /// Lists the receipts, most recently written first.
    pub(crate) async fn receipts(&self) -> Result<Vec<(TxnId, ObjectMeta)>, SinkError> {
        let with_id =
            |object: ObjectMeta| Some((object.location.filename()?.strip_suffix(".json")?.parse().ok()?, object));
        let mut receipts: Vec<(TxnId, ObjectMeta)> =
            self.storage.list(&self.receipts_path()).await?.into_iter().filter_map(with_id).collect();
        receipts.sort_unstable_by_key(|(txn, object)| Reverse((object.last_modified, *txn)));
        Ok(receipts)
    }

    /// The receipt of the latest table state. Ids may commit out of order and a restore resets modification times, so
    /// the newest by each measure is read.
    pub(crate) async fn latest_receipt(&self) -> Result<Option<Receipt>, SinkError> {
        let ids: Vec<TxnId> = self.receipts().await?.into_iter().map(|(txn, _)| txn).collect();
        let candidates: BTreeSet<TxnId> = ids.first().into_iter().chain(ids.iter().max()).copied().collect();
        let mut receipts = Vec::new();
        for txn in candidates {
            receipts.extend(self.proof(txn).await?.and_then(Proof::into_receipt));
        }
        Ok(receipts.into_iter().max_by_key(|receipt| receipt.table_version))
    }

    /// Deletes old receipts. The greatest id stays, because `verify_committed` accepts a missing receipt only if a
    /// greater id has one.
    pub(crate) async fn prune(&self, keep: usize, keep_for: Duration) -> Result<(), SinkError> {
        let receipts = self.receipts().await?;
        let staged = self.staged().await?;
        let greatest = receipts.iter().map(|(txn, _)| *txn).max();
        let mut expired = Vec::new();
        for (rank, (txn, object)) in receipts.into_iter().enumerate() {
            // A note that outlived its receipt could be committed again.
            if staged.contains(&txn) {
                self.remove(txn).await?;
            }
            if rank >= keep && age(&object) >= keep_for && Some(txn) != greatest {
                expired.push(object.location);
            }
        }
        self.storage.delete(expired).await
    }

    /// The newest receipt goes last, so that it still shows a loss if the deletion is interrupted.
    pub(crate) async fn delete_receipts(&self, is_chosen: impl Fn(TxnId) -> bool) -> Result<(), SinkError> {
        let ids = self.receipts().await?.into_iter().map(|(txn, _)| txn);
        let mut chosen: BTreeSet<TxnId> = ids.filter(|txn| is_chosen(*txn)).collect();
        let newest = chosen.pop_last().map(|txn| self.receipt_path(txn));
        self.storage.delete(chosen.into_iter().map(|txn| self.receipt_path(txn)).collect()).await?;
        self.storage.delete(Vec::from_iter(newest)).await
    }

    pub(crate) async fn claim_keys(&self) -> Result<Vec<String>, SinkError> {
        let directory = self.claims_path();
        let key = |object: &ObjectMeta| Some(object.location.prefix_match(&directory)?.next()?.as_ref().to_owned());
        Ok(self.storage.list(&directory).await?.iter().filter_map(key).collect())
    }

    pub(crate) async fn claim(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        Ok(self.storage.read(&self.claims_path().join(key)).await?.map(Vec::from))
    }

    pub(crate) async fn write_claim(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.storage.write(&self.claims_path().join(key), value.to_vec().into()).await
    }

    pub(crate) async fn delete_claim(&self, key: &str) -> Result<(), SinkError> {
        self.storage.delete(vec![self.claims_path().join(key)]).await
    }

    /// Collects the claim records for a receipt. `known` replaces the listing, and only its missing values are read.
    pub(crate) async fn copy_claims(&self, known: Option<BTreeMap<String, Known>>) -> Result<ClaimCopies, SinkError> {
        let known = match known {
            Some(known) => known,
            None => self.claim_keys().await?.into_iter().map(|key| (key, Known::default())).collect(),
        };
        let copy = |(key, known): (String, Known)| async move {
            let value = if known.value.is_some() { known.value } else { self.claim(&key).await? };
            Ok::<_, SinkError>(value.map(|value| (key, Base64(value))))
        };
        Ok(future::try_join_all(known.into_iter().map(copy)).await?.into_iter().flatten().collect())
    }
}

pub(crate) fn head_key(settings: &Settings, client: &ClientName) -> String {
    format!("ratified.{}.{client}", settings.name)
}

/// No client's directory has this name, because those end with a digest.
pub(crate) fn state_directory(storage: &Storage, settings: &Settings) -> Result<(Storage, Path), SinkError> {
    let Staging { storage, root, .. } =
        Staging::at(storage, settings, String::new(), &format!("{}/state", settings.name))?;
    Ok((storage, root))
}

fn decode<T: DeserializeOwned>(path: &str, bytes: &[u8]) -> Result<T, SinkError> {
    serde_json::from_slice(bytes)
        .map_err(|error| SinkError::unusable(format!("cannot decode {path}: {error}. If it is damaged, restore it")))
}

fn digest(text: &str) -> String {
    let value = Sha256::digest(text).iter().take(8).fold(0, |value, byte| value << 8 | u64::from(*byte));
    format!("{value:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_are_stable() {
        let storage = Storage::open("/lake/t", &[]).unwrap();
        let client = "a:1".parse().unwrap();
        let txn = TxnId::FIRST;
        let own = "default/a_1-2aaf737f8e9b23fc";
        let staging = Staging::new(&storage, &Settings::default(), &client).unwrap();
        assert_eq!(staging.key, "ratified.default.a:1");
        assert_eq!(staging.file_path(txn, 7).as_ref(), format!("lake/t/_ratified/{own}/staged/{txn}/00007.staged"));
        assert_eq!(staging.receipt_path(txn).as_ref(), format!("lake/t/_ratified/{own}/receipts/{txn}.json"));

        let settings = Settings { staging_prefix: Some("/outside/".to_owned()), ..Settings::default() };
        let note = Staging::new(&storage, &settings, &client).unwrap().note_path(txn);
        assert_eq!(note.as_ref(), format!("outside/1d9280f52d6f0daf/{own}/staged/{txn}/note.json"));
    }
}
