//! The state of a transform: its version, its size limit and its encoding.

mod committed;
mod directory;
mod format;
mod store;

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

pub(super) use self::committed::CommittedState;
pub use self::{directory::StateDirectory, store::StateStore};
use super::position::{decode_value, encode_value};

const DEFAULT_MAX_BYTES: usize = 64 << 20;
const LARGEST_MAX_BYTES: usize = 1 << 30;

type Migration<St> = Arc<dyn Fn(&[u8]) -> Result<St, String> + Send + Sync>;

/// The version and size limit of a [stateful transform](super::Step::stateful)'s state.
///
/// Every checkpoint stores the whole state. Up to 16 KiB travel in the commit; more needs a [`StateStore`].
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

    /// Limits the encoded size. A larger state stops the job before the checkpoint commits. Default: 64 MiB; maximum:
    /// 1 GiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes.min(LARGEST_MAX_BYTES);
        self
    }

    /// Converts a stored state of version `from` to the current version at startup.
    #[must_use]
    pub fn migrate<Old: DeserializeOwned>(
        mut self,
        from: u32,
        convert: impl Fn(Old) -> St + Send + Sync + 'static,
    ) -> Self {
        self.migrations.insert(from, Arc::new(move |bytes| decode_value(bytes).map(&convert)));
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
pub(super) trait Checkpointed: Send {
    /// Returns the version and the encoded value.
    fn save(&self) -> Result<(u32, Vec<u8>), String>;
    fn restore(&mut self, version: u32, bytes: &[u8]) -> Result<(), String>;
    fn reset(&mut self);
    fn may_be_missing(&self) -> bool;
}

pub(super) struct StateCell<St> {
    pub(super) value: St,
    options: State<St>,
}

impl<St: Default> StateCell<St> {
    pub(super) fn new(options: State<St>) -> Self {
        Self { value: St::default(), options }
    }
}

impl<St: Serialize + DeserializeOwned + Default + Send> Checkpointed for StateCell<St> {
    fn save(&self) -> Result<(u32, Vec<u8>), String> {
        let bytes = encode_value(&self.value)
            .map_err(|why| format!("the state cannot be serialized: {why}; fix its Serialize implementation"))?;
        let (size, limit) = (bytes.len(), self.options.max_bytes);
        if size > limit {
            return Err(format!(
                "the state has {size} bytes, over its limit of {limit}; remove old entries in the transform, or raise \
                 State::max_bytes"
            ));
        }
        decode_value::<St>(&bytes).map_err(|why| {
            format!("the state would not deserialize after a restart: {why}; fix its serde implementations")
        })?;
        Ok((self.options.version, bytes))
    }

    fn restore(&mut self, version: u32, bytes: &[u8]) -> Result<(), String> {
        let current = self.options.version;
        let decoded = match self.options.migrations.get(&version) {
            _ if version == current => decode_value(bytes),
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
        Ok(())
    }

    fn reset(&mut self) {
        self.value = St::default();
    }

    fn may_be_missing(&self) -> bool {
        self.options.may_be_missing
    }
}
