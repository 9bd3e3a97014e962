//! The backend for stores with multipart uploads: S3 and compatible servers. An upload is invisible until it is
//! completed, so a commit completes it. A marker object in the staging area records each upload's id for aborts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use object_store::{
    Attribute, Attributes, Error as StoreError, GetOptions, MultipartId, ObjectStore, ObjectStoreExt,
    PutMultipartOptions,
    multipart::{MultipartStore, PartId},
    path::Path,
};
use ratified_runtime::{
    ClientName, SinkError, TxnContext, TxnId,
    author::{Capabilities, Claims, Version, lost},
    spi::{CapabilitiesExt as _, Found, not_as_staged},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    ObjectStateStore,
    backend::{Backend, OBJECT, ObjectStep, Place, Steps, Upload, staged_elsewhere},
    claims::ObjectClaims,
    errors::{failed, is_upload_gone, remedy},
    handle::{ObjectFile, ObjectHandle, Staged},
    listing::{Visit, visit_folder},
    names::{FileNumber, Layout, MANIFEST, ObjectKey},
    shown::excerpt,
};

const CLIENT: &str = "ratified-client";
const TXN_ID: &str = "ratified-txn-id";
/// The metadata key of a random id that identifies the upload that created an object. A matching id proves a commit.
const MARK: &str = "ratified-mark";
/// How often a commit tries to complete an upload whose object stays missing. The error that follows stops the job, so
/// one response is not enough.
const COMPLETE_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_TAG_BYTES: usize = 1024;
const MAX_MARKER_BYTES: u64 = 16 * 1024;

pub(super) struct Multipart<S> {
    store: Arc<S>,
    layout: Layout,
    steps: Steps, // `pass` calls a test's hook, which can fail or crash a step.
    max_parallel_parts: usize,
}

/// The content of a marker. An abort that has no handle reads it to find the upload.
#[derive(Serialize, Deserialize)]
struct Marker {
    version: Version<1>,
    key: ObjectKey,
    upload: MultipartId,
}

impl<S: ObjectStore + MultipartStore> Multipart<S> {
    pub(super) fn new(store: S, layout: Layout, steps: Steps, max_parallel_parts: usize) -> Self {
        Self { store: Arc::new(store), layout, steps, max_parallel_parts }
    }

    async fn list(&self, folder: &Path) -> Result<BTreeSet<Path>, SinkError> {
        let mut paths = BTreeSet::new();
        let mut visit = |key: &str, _| {
            paths.extend(Path::parse(key));
            None // An id here would let the listing skip older keys.
        };
        visit_folder(&*self.store, folder, &mut visit).await.map_err(failed("list", folder))?;
        Ok(paths)
    }

    async fn abort_upload(&self, key: &ObjectKey, id: &MultipartId) -> Result<(), SinkError> {
        match self.store.abort_multipart(&key.path(), id).await {
            // A commit, an earlier abort or a lifecycle rule has ended it.
            Err(error) if is_upload_gone(&error) => Ok(()),
            aborted => aborted.map_err(failed("abort the upload of", key)),
        }
    }

    /// Returns `None` if another process has removed the marker.
    async fn read_marker(&self, path: &Path) -> Result<Option<Marker>, SinkError> {
        let found = match self.store.get(path).await {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            found => found.map_err(failed("read", path))?,
        };
        let unknown = |why: &str| {
            SinkError::rejected(format!("{path} is not a marker of this sink: {why}. Remove it and restart"))
        };
        if found.meta.size > MAX_MARKER_BYTES {
            return Err(unknown("it is too long"));
        }
        let content = found.bytes().await.map_err(failed("read", path))?;
        serde_json::from_slice(&content).map(Some).map_err(|error| unknown(&error.to_string()))
    }

    /// Returns whether a file's marker exists. It is written before the first part, and removed after the upload has
    /// ended.
    async fn is_marked(&self, txn: &TxnContext, key: &ObjectKey) -> Result<bool, SinkError> {
        let marker = key.staged(&txn.client);
        match self.store.head(&marker).await {
            Ok(_) => Ok(true),
            Err(StoreError::NotFound { .. }) => Ok(false),
            Err(error) => Err(failed("inspect", &marker)(error)),
        }
    }

    async fn remove(&self, markers: Vec<Path>) -> Result<(), SinkError> {
        let mut removed = self.store.delete_stream(stream::iter(markers.into_iter().map(Ok)).boxed());
        while let Some(result) = removed.next().await {
            match result {
                Ok(_) | Err(StoreError::NotFound { .. }) => {}
                Err(error) => return Err(failed("remove a marker in", &self.layout.staging())(error)),
            }
        }
        Ok(())
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore> Backend for Multipart<S> {
    fn place(&self) -> ratified_runtime::author::Place {
        ratified_runtime::author::Place::named(format!("{} under {:?}", self.store, self.layout.root().as_ref()))
    }

    fn max_parallel_parts(&self) -> usize {
        self.max_parallel_parts
    }

    async fn create(&self, place: &Place) -> Result<Box<dyn Upload>, SinkError> {
        let Place { key, client, content_type } = place;
        let path = key.path();
        let name = key.to_string();
        let mark = Uuid::new_v4();
        let mut attributes = Attributes::new();
        attributes.insert(Attribute::ContentType, content_type.to_string().into());
        attributes.insert(Attribute::Metadata(CLIENT.into()), client.to_string().into());
        attributes.insert(Attribute::Metadata(TXN_ID.into()), key.txn_id().to_string().into());
        attributes.insert(Attribute::Metadata(MARK.into()), mark.to_string().into());
        self.steps.pass(&ObjectStep::Create { key: &name })?;
        let options = PutMultipartOptions { attributes, ..PutMultipartOptions::default() };
        let id = self.store.create_multipart_opts(&path, options).await.map_err(failed("begin an upload of", key))?;
        // Write the marker before the first part, so that a crash in between orphans only an empty upload.
        let marker = Marker { version: Version, key: key.clone(), upload: bounded(&id)?.to_owned() };
        let content = serde_json::to_vec(&marker).map_err(SinkError::unusable)?;
        self.steps.pass(&ObjectStep::PutMarker { key: &name })?;
        if let Err(error) = self.store.put(&key.staged(client), content.into()).await {
            // Best effort. Without its marker, only a lifecycle rule can find the upload.
            let _ = self.abort_upload(key, &id).await;
            return Err(failed("write the marker of", key)(error));
        }
        let upload = MultipartUpload {
            store: self.store.clone(),
            steps: self.steps.clone(),
            key: key.clone(),
            id,
            mark,
            tags: Mutex::default(),
        };
        Ok(Box::new(upload))
    }

    async fn inspect(&self, file: &ObjectFile) -> Result<Found, SinkError> {
        let Staged::Upload { mark, .. } = &file.staged else { return Err(staged_elsewhere(&file.key)) };
        let options = GetOptions { head: true, ..GetOptions::default() };
        let found = match self.store.get_opts(&file.key.path(), options).await {
            Err(StoreError::NotFound { .. }) => return Ok(Found::Missing),
            found => found.map_err(failed("inspect", &file.key))?,
        };
        let attribute =
            |name: &'static str| found.attributes.get(&Attribute::Metadata(name.into())).map(|v| v.to_string());
        let why = match attribute(MARK) {
            None => "it has no mark of this sink in its metadata".to_owned(),
            Some(other) if other != mark.to_string() => {
                let [client, txn] = [CLIENT, TXN_ID].map(|name| attribute(name).unwrap_or_default());
                format!("it was written by another upload, of transaction {txn} of {client}")
            }
            Some(_) if found.meta.size != file.bytes => {
                format!("it has {} bytes, not {}", found.meta.size, file.bytes)
            }
            Some(_) => return Ok(Found::Same),
        };
        Ok(Found::Different(why))
    }

    /// Publishes the object, and returns false if another request may have done so. Only the object proves success,
    /// never the response. Stores respond to a repeated completion with success, `NoSuchUpload`, `InternalError` or
    /// `AccessDenied`, and success may refer to an object deleted since.
    async fn reveal(&self, txn: &TxnContext, file: &ObjectFile, index: usize) -> Result<bool, SinkError> {
        let ObjectFile { key, staged, .. } = file;
        let Staged::Upload { id, parts, .. } = staged else { return Err(staged_elsewhere(key)) };
        for attempt in 1..=COMPLETE_ATTEMPTS {
            self.steps.pass(&ObjectStep::Reveal { key: &key.to_string(), index })?;
            let parts = parts.iter().map(|tag| PartId { content_id: tag.clone() }).collect();
            let response = self.store.complete_multipart(&key.path(), id, parts).await;
            match self.inspect(file).await? {
                Found::Same => return Ok(response.is_ok()),
                Found::Different(why) => return Err(not_as_staged(key, OBJECT, &why)),
                Found::Missing => {}
            }
            match response {
                // The error looks permanent, but another committer may be completing the upload, so check again first.
                Err(error) if remedy(&error).is_some() => {
                    if attempt == COMPLETE_ATTEMPTS {
                        return Err(failed("complete the upload of", key)(error));
                    }
                }
                Ok(_) => {}
                Err(error) if is_upload_gone(&error) => {}
                // The upload may still be open, so this temporary error is returned, and the runtime retries.
                Err(error) if self.is_marked(txn, key).await? => {
                    return Err(failed("complete the upload of", key)(error));
                }
                // The marker is gone, so an abort or a commit has ended the upload, whichever error the store returns.
                Err(_) => {}
            }
            // Another committer may have completed the upload, and its object may not be visible yet.
            if attempt < COMPLETE_ATTEMPTS {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Err(lost(key))
    }

    async fn settle(&self, txn: &TxnContext, handle: &ObjectHandle) -> Result<(), SinkError> {
        self.steps.pass(&ObjectStep::Settle { txn_id: txn.txn_id })?;
        self.remove(handle.files.iter().map(|file| file.key.staged(&txn.client)).collect()).await?;
        if handle.manifest.is_some() {
            self.remove(vec![self.layout.manifest(txn)]).await?; // It lists the files if they exceed the handle.
        }
        Ok(())
    }

    async fn discard(&self, txn: &TxnContext, handle: Option<&ObjectHandle>) -> Result<(), SinkError> {
        let folder = self.layout.txn_folder(&txn.client, txn.txn_id);
        for path in self.list(&folder).await? {
            if path.filename() == Some(MANIFEST) {
                self.remove(vec![path]).await?;
                continue;
            }
            let Some(marker) = self.read_marker(&path).await? else { continue };
            if !marker.key.belongs_to(txn) {
                return Err(SinkError::rejected(format!(
                    "{path} names {}, which does not belong to {}; remove it and restart",
                    marker.key, txn.txn_id
                )));
            }
            self.steps.pass(&ObjectStep::Discard { txn_id: txn.txn_id })?;
            self.abort_upload(&marker.key, &marker.upload).await?;
            self.steps.pass(&ObjectStep::RemoveMarker { key: path.as_ref() })?;
            self.remove(vec![path]).await?;
        }
        for file in handle.iter().flat_map(|handle| &handle.files) {
            if let Staged::Upload { id, .. } = &file.staged {
                // An upload without a marker has ended, unless another program removed the marker. This best-effort
                // abort covers that case.
                let _ = self.abort_upload(&file.key, id).await;
            }
        }
        Ok(())
    }

    async fn visit_keys(&self, visit: Visit<'_>) -> Result<bool, SinkError> {
        let root = self.layout.root();
        match visit_folder(&*self.store, &root, visit).await {
            Err(StoreError::InvalidPath { source }) => {
                tracing::warn!(
                    error = %excerpt(source),
                    "cannot list past a foreign key, so existing output is not checked; remove the key, or give the \
                     sink an unwrapped AmazonS3 store"
                );
                Ok(false)
            }
            listed => listed.map(|()| true).map_err(failed("list", &root)),
        }
    }

    fn store(&self) -> &dyn ObjectStore {
        &*self.store
    }

    fn with_state_store(&self, capabilities: Capabilities) -> Capabilities {
        let state = ObjectStateStore::shared(self.store.clone(), self.layout.state_folder());
        capabilities.state_store(move || state.clone())
    }

    fn claims(&self, client: &ClientName) -> Claims {
        Claims::new(self.place(), ObjectClaims { store: self.store.clone(), folder: self.layout.claims_folder(client) })
    }

    async fn staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let folder = self.layout.client_folder(client);
        let mut ids = BTreeSet::new();
        for location in self.list(&folder).await? {
            let Some(rest) = location.prefix_match(&folder) else { continue };
            let names: Vec<String> = rest.map(|part| part.as_ref().to_owned()).collect();
            if let [txn_id, number] = names.as_slice()
                && (FileNumber::parse(number).is_some() || number == MANIFEST)
            {
                ids.extend(txn_id.parse::<TxnId>());
            }
        }
        Ok(ids.into_iter().collect())
    }
}

struct MultipartUpload<S> {
    store: Arc<S>,
    steps: Steps,
    key: ObjectKey,
    id: MultipartId,
    mark: Uuid,
    tags: Mutex<BTreeMap<usize, String>>,
}

#[async_trait]
impl<S: ObjectStore + MultipartStore> Upload for MultipartUpload<S> {
    async fn put(&self, part: usize, data: Bytes) -> Result<(), SinkError> {
        self.steps.pass(&ObjectStep::PutPart { key: &self.key.to_string(), part })?;
        let put = self.store.put_part(&self.key.path(), &self.id, part, data.into()).await;
        let tag = put.map_err(failed("stage a part of", &self.key))?.content_id;
        bounded(&tag)?;
        self.tags.lock().unwrap_or_else(PoisonError::into_inner).insert(part, tag);
        Ok(())
    }

    async fn seal(&self, _: u32) -> Result<Staged, SinkError> {
        let tags = self.tags.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Staged::Upload { id: self.id.clone(), mark: self.mark, parts: tags.values().cloned().collect() })
    }
}

fn bounded(tag: &str) -> Result<&str, SinkError> {
    let bytes = tag.len();
    if bytes > MAX_TAG_BYTES {
        let why = format!("the store's upload id or part tag has {bytes} bytes; the limit is {MAX_TAG_BYTES}");
        return Err(SinkError::unusable(why));
    }
    Ok(tag)
}
