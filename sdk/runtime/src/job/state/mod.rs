//! The state of a transform: its version, its size limit and its encoding.

mod backup;
mod committed;
mod directory;
mod format;
mod hold;

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    connector::{
        StateStore,
        position::{Appended, decode_part, decode_value, encode_value, find_loss},
    },
    span::traced_blocking,
};

pub use self::{
    backup::{JobBackup, JobBackupReport},
    directory::StateDirectory,
};
pub(super) use self::{
    committed::{CommittedState, MAX_INLINE_LIMIT, Saved},
    format::{Clock, is_same, is_snapshot, prefix, restore, snapshot},
};

const DEFAULT_MAX_BYTES: usize = 64 << 20;
const LARGEST_MAX_BYTES: usize = 1 << 30;
const WARNED_PERCENTS: [u64; 3] = [50, 75, 90];
/// Freeing a state that was this large takes long enough to delay the end of a job.
const SLOW_DROP_BYTES: usize = 4 << 20;

type Migration<St> = Arc<dyn Fn(&[u8]) -> Result<St, String> + Send + Sync>;

/// The version and size limit of a [stateful transform](super::Pipeline::stateful)'s state.
///
/// Up to 16 KiB travel in every commit. A larger state needs a [`StateStore`], which receives all of it whenever it has
/// changed. Unless the program sets an interval, the job then waits up to 1.5 s between commits. Above 768 KiB, it
/// waits a second for each 512 KiB, up to 10 s.
///
/// The job holds one encoded copy in memory until it is stored. `ratified_sdk_state_bytes` reports that size.
///
/// A job does not start if its type would drop or change stored data, as after a rename or a change from `f64` to
/// `f32`.
///
/// To add or remove a timer, switch between `stateful` and `stateful_with_timer`. The state is kept. To retire a
/// stateful step, keep the step, and migrate its state to `()`.
pub struct State<St> {
    version: u32,
    max_bytes: usize,
    may_be_missing: bool,
    migrations: BTreeMap<u32, Migration<St>>,
}

impl<St> Clone for State<St> {
    fn clone(&self) -> Self {
        Self { migrations: self.migrations.clone(), ..*self }
    }
}

impl<St> fmt::Debug for State<St> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("version", &self.version)
            .field("max_bytes", &self.max_bytes)
            .finish_non_exhaustive()
    }
}

impl<St> State<St> {
    /// A state of this version. Raise the version whenever the state's type or meaning changes. A job does not start on
    /// another version unless it can [migrate](Self::migrate) it.
    pub fn version(version: u32) -> Self {
        Self { version, max_bytes: DEFAULT_MAX_BYTES, may_be_missing: false, migrations: BTreeMap::new() }
    }

    /// Limits the encoded size. A larger state stops the job before the checkpoint commits. The job warns at 50%, 75%
    /// and 90% of the limit. Default: 64 MiB; maximum: 1 GiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes.min(LARGEST_MAX_BYTES);
        self
    }

    /// Converts a stored state of version `from` to the current version at startup. `Old` may leave out stored fields,
    /// but must use the stored names for the others.
    #[must_use]
    pub fn migrate<Old: DeserializeOwned>(
        mut self,
        from: u32,
        convert: impl Fn(Old) -> St + Send + Sync + 'static,
    ) -> Self {
        self.migrations.insert(from, Arc::new(move |bytes| decode_part(bytes).map(&convert)));
        self
    }

    /// Allows adding this transform to a job that has already committed without it. The state then covers only later
    /// inputs. States are matched by their order, so add it after the job's other stateful transforms.
    #[must_use]
    pub fn allow_missing(mut self) -> Self {
        self.may_be_missing = true;
        self
    }
}

/// A state without its type.
#[async_trait]
pub(super) trait Checkpointed: Send {
    /// Appends its part to a snapshot.
    async fn save(&mut self, snapshot: Vec<u8>) -> Result<Vec<u8>, String>;
    fn restore(&mut self, version: u32, bytes: &[u8]) -> Result<(), String>;
    fn reset(&mut self);
    fn may_be_missing(&self) -> bool;
    fn max_bytes(&self) -> usize;
}

pub(super) struct StateCell<St: Default + Send + 'static> {
    pub(super) value: St,
    options: State<St>,
    /// Whether a stored state was found to fit the type. Later ones were written by this program.
    is_verified: bool,
    /// The largest encoded size so far.
    peak_bytes: usize,
}

impl<St: Default + Send + 'static> StateCell<St> {
    pub(super) fn new(options: State<St>) -> Self {
        Self { value: St::default(), options, is_verified: false, peak_bytes: 0 }
    }

    fn note_size(&mut self, bytes: usize) {
        let limit = self.options.max_bytes;
        if warning_level(bytes, limit) > warning_level(self.peak_bytes, limit) {
            tracing::warn!(
                bytes,
                limit,
                "the state is approaching the size at which the job stops; remove old entries in the transform, or \
                 raise State::max_bytes"
            );
        }
        self.peak_bytes = self.peak_bytes.max(bytes);
    }
}

impl<St: Default + Send + 'static> Drop for StateCell<St> {
    fn drop(&mut self) {
        if self.peak_bytes >= SLOW_DROP_BYTES {
            let value = std::mem::take(&mut self.value);
            // Without a thread, the value is dropped here.
            let _ = std::thread::Builder::new().name("ratified-drop".to_owned()).spawn(move || drop(value));
        }
    }
}

fn warning_level(bytes: usize, limit: usize) -> usize {
    WARNED_PERCENTS.partition_point(|percent| percent * limit as u64 <= 100 * bytes as u64)
}

/// Appends the value, and returns its size.
fn encode<St: Serialize + DeserializeOwned>(value: &St, limit: usize, out: &mut Vec<u8>) -> Result<usize, String> {
    let appended = Appended::to(out, value)
        .map_err(|why| format!("the state cannot be serialized: {why}; fix its Serialize implementation"))?;
    let size = appended.bytes().len();
    if size > limit {
        return Err(format!(
            "the state has {size} bytes, over its limit of {limit}; remove old entries in the transform, or raise \
             State::max_bytes"
        ));
    }
    appended.check::<St>().map_err(|why| {
        format!("the state would not deserialize after a restart: {why}; fix its serde implementations")
    })?;
    Ok(size)
}

/// Serde ignores unknown fields and rounds numbers, so this checks that the value kept all stored data.
fn decode_whole<St: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<St, String> {
    let value = decode_value(bytes)?;
    let kept = encode_value(&value)?;
    let Some(loss) = find_loss(bytes, &kept)? else { return Ok(value) };
    // A type that changes with every round trip, such as one that stores an elapsed time, cannot be compared.
    let is_stable = find_loss(&kept, &encode_value(&decode_value::<St>(&kept)?)?)?.is_none();
    if is_stable { Err(loss) } else { Ok(value) }
}

#[async_trait]
impl<St: Serialize + DeserializeOwned + Default + Send + 'static> Checkpointed for StateCell<St> {
    /// Encodes on the blocking pool, because a large state would delay the keep-alives of the open transaction. If this
    /// is cancelled, the value is lost until the next `restore`.
    async fn save(&mut self, mut snapshot: Vec<u8>) -> Result<Vec<u8>, String> {
        let value = std::mem::take(&mut self.value);
        let State { version, max_bytes, .. } = self.options;
        let encoded = tokio::task::spawn_blocking(traced_blocking(move || {
            let size = format::append(&mut snapshot, version, |out| encode(&value, max_bytes, out));
            (size, snapshot, value)
        }));
        let (size, snapshot, value) =
            encoded.await.map_err(|error| format!("the state cannot be serialized: {error}"))?;
        self.value = value;
        self.note_size(size?);
        Ok(snapshot)
    }

    fn restore(&mut self, version: u32, bytes: &[u8]) -> Result<(), String> {
        // Frees the old value before the stored one takes its memory.
        self.reset();
        let current = self.options.version;
        let decoded = match self.options.migrations.get(&version) {
            _ if version == current && self.is_verified => decode_value(bytes),
            _ if version == current => decode_whole(bytes),
            Some(migrate) => migrate(bytes),
            None => {
                return Err(format!(
                    "the stored state has version {version} and the job expects version {current}; run the job that \
                     wrote it, or add State::migrate({version}, ..)"
                ));
            }
        };
        self.value = decoded.map_err(|why| {
            format!(
                "the stored state of version {version} has another type: {why}; give the new type a new version, and \
                 read the old type with State::migrate"
            )
        })?;
        self.is_verified = true;
        Ok(())
    }

    fn reset(&mut self) {
        self.value = St::default();
    }

    fn may_be_missing(&self) -> bool {
        self.options.may_be_missing
    }

    fn max_bytes(&self) -> usize {
        self.options.max_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_start_at_half_of_the_limit() {
        assert_eq!([499, 500, 749, 750, 900, 1000].map(|bytes| warning_level(bytes, 1000)), [0, 1, 1, 2, 3, 3]);
    }
}
