//! What a job tells its source before the first read: which files the job itself writes, so that a source that lists
//! files leaves them out, and the properties of the sink that change how input is parsed.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_protocol::{ClientName, looks_like_url};

use super::{Capabilities, StateStore, author::client_checksum, services::Services};
use crate::error::{Cause, SinkError};

/// What a job keeps in its state directory. Input may lie beside it.
const STATE_NAMES: [&str; 8] = ["coordinator", "files", "lock", "pending", "state", "token", "tokens.toml", "url"];
/// The built-in sinks name their files with a transaction id of this length, followed by a client suffix.
const TXN_ID_CHARS: usize = 36;

/// The job around a source: its own files (output, dead letters and state), and facts about its sink. A source receives
/// it in [`SourceHooks::exclude`](super::SourceHooks::exclude).
#[derive(Debug, Clone, Default)]
pub struct JobInfo {
    /// A dash and the checksum of each of the job's client names.
    client_suffixes: Vec<String>,
    output_dirs: Vec<PathBuf>,
    /// The URLs of tables in buckets, each with a final slash.
    tables: Vec<String>,
    state_paths: Vec<PathBuf>,
    sink: Services,
    /// See [`CheckpointHint::splits_pages`](super::CheckpointHint::splits_pages).
    pub splits_pages: bool,
    /// Whether a transform stands between the source and the sink.
    pub has_steps: bool,
    /// Set for a job that keeps its state in the destination.
    pub index: Option<IndexStorage>,
    /// Set for any other job, in case it once did.
    pub earlier_index: Option<IndexStorage>,
}

/// Where a job without a state directory can keep its index of finished files.
#[derive(Clone)]
pub struct IndexStorage {
    /// The destination's state store, if it has one.
    pub store: Option<Arc<dyn StateStore>>,
    /// The start of the names of the job's objects.
    pub prefix: String,
    /// The directories that outlive the machine.
    pub durable_dirs: Vec<PathBuf>,
}

/// Whether a directory lies in one that the program has declared durable.
pub fn is_durable(dir: &Path, durable: &[PathBuf]) -> bool {
    resolved(dir).is_some_and(|dir| durable.iter().filter_map(|root| resolved(root)).any(|root| dir.starts_with(root)))
}

fn table_url(place: &str) -> Option<String> {
    place.split(' ').find(|word| looks_like_url(word)).map(|url| format!("{}/", url.trim_end_matches('/')))
}

/// The canonical form of a path whose last parts may not exist yet.
fn resolved(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)))
}

impl fmt::Debug for IndexStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexStorage").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl JobInfo {
    pub(crate) fn new(clients: &[ClientName], sink: &Capabilities, state_dir: Option<&Path>) -> Self {
        let places = sink.places.iter().map(ToString::to_string).chain(sink.destinations.iter().cloned());
        let state = state_dir
            .into_iter()
            .flat_map(|dir| STATE_NAMES.map(|name| dir.join(name)).into_iter().chain([dir.to_owned()]));
        Self {
            client_suffixes: clients.iter().map(|client| format!("-{:08x}", client_checksum(client))).collect(),
            tables: places.clone().filter_map(|place| table_url(&place)).collect(),
            output_dirs: places.filter_map(|place| place.strip_prefix("directory ").map(PathBuf::from)).collect(),
            state_paths: state.collect(),
            sink: sink.services.clone(),
            has_steps: false,
            splits_pages: sink.checkpoint_hint.is_per_input && sink.checkpoint_hint.splits_pages,
            index: None,
            earlier_index: None,
        }
    }

    /// See `Capabilities::takes_json_text`. It is here because every wrapper of a source forwards this value.
    pub async fn sink_takes_json_text(&self) -> Result<bool, Cause> {
        self.sink.takes_json_text().await.map_err(|error| match error {
            SinkError::Retry { cause, .. } => Cause::temporary(cause),
            error => Cause::new(error),
        })
    }

    /// The columns that the sink stores as text. A sink that cannot tell has none, and reports its own error later.
    pub async fn sink_text_columns(&self) -> Result<Vec<String>, Cause> {
        match self.sink.text_columns().await {
            Err(SinkError::Retry { cause, .. }) => Err(Cause::temporary(cause)),
            found => Ok(found.unwrap_or_default()),
        }
    }

    /// See [`Capabilities::idempotent`].
    pub const fn is_sink_idempotent(&self) -> bool {
        self.sink.is_idempotent
    }

    /// Resolves the paths that exist now, and drops those that contain the input's own directory. Call this before
    /// [`contains`](Self::contains).
    #[must_use]
    pub fn around(&self, canonical_input: &Path) -> Self {
        let resolve = |paths: &[PathBuf]| {
            paths
                .iter()
                .filter_map(|path| path.canonicalize().ok())
                .filter(|path| !canonical_input.starts_with(path))
                .collect()
        };
        Self {
            client_suffixes: self.client_suffixes.clone(),
            tables: Vec::new(),
            output_dirs: resolve(&self.output_dirs),
            state_paths: resolve(&self.state_paths),
            sink: self.sink.clone(),
            ..Self::default()
        }
    }

    /// Whether the job has written the file or directory at this canonical path. The directory of a sink may also hold
    /// input, which the built-in sinks' file names tell apart.
    pub fn contains(&self, canonical: &Path) -> bool {
        let name = canonical.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        self.has_own_name(name)
            || self.state_paths.iter().any(|state| canonical.starts_with(state))
            || (name.ends_with(".parquet") && self.is_in_output(canonical))
    }

    /// Whether the job has written the object with this name below the URL of a folder.
    pub fn contains_object(&self, folder: &str, name: &str) -> bool {
        let in_table = |table: &String| {
            let below = table.strip_prefix(folder).and_then(|rest| rest.strip_prefix('/'));
            below.is_some_and(|below| !below.is_empty() && name.starts_with(below))
        };
        self.tables.iter().any(in_table) || self.has_own_name(name.rsplit('/').next().unwrap_or(name))
    }

    fn has_own_name(&self, name: &str) -> bool {
        let follows_txn_id = |(at, _): (usize, &str)| {
            at.checked_sub(TXN_ID_CHARS)
                .and_then(|start| name.get(start..at))
                .is_some_and(|id| uuid::Uuid::try_parse(id).is_ok())
        };
        self.client_suffixes.iter().any(|suffix| name.match_indices(suffix.as_str()).any(follows_txn_id))
    }

    /// Like [`is_in_output`](Self::is_in_output), for a path that may not exist yet.
    pub fn would_be_in_output(&self, path: &Path) -> bool {
        is_durable(path, &self.output_dirs)
    }

    /// Whether this canonical path is in the directory of one of the job's sinks.
    pub fn is_in_output(&self, canonical: &Path) -> bool {
        self.output_dirs.iter().any(|output| canonical.starts_with(output))
    }
}
