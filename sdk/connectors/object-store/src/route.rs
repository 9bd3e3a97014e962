//! Chooses the folder of each record.

use std::sync::Arc;

use ratified_runtime::{SinkError, author::Partition, spi::TargetName};

use super::names::Folder;

type ByRecord<R, T> = Option<Arc<dyn Fn(&R) -> T + Send + Sync>>;
/// Parts of one record, each with its partition path.
type Pieces<R> = Result<Vec<(String, R)>, SinkError>;

pub(super) struct Route<R> {
    default: TargetName,
    pub(super) target: ByRecord<R, TargetName>,
    pub(super) partition: ByRecord<R, Partition>,
    /// Replaces `partition` for records that span partitions.
    pub(super) split: ByRecord<R, Pieces<R>>,
}

impl<R> Route<R> {
    pub(super) fn to(default: TargetName) -> Self {
        Self { default, target: None, partition: None, split: None }
    }

    pub(super) fn only_target(&self) -> Option<&TargetName> {
        self.target.is_none().then_some(&self.default)
    }

    /// The folder of all records, if they share one.
    pub(super) fn fixed(&self) -> Option<Folder> {
        (self.target.is_none() && self.partition.is_none()).then(|| self.default.clone().into())
    }

    pub(super) fn folder(&self, record: &R) -> Result<Folder, SinkError> {
        let target = self.target.as_ref().map_or_else(|| self.default.clone(), |target| target(record));
        let Some(partition) = &self.partition else { return Ok(target.into()) };
        Ok(Folder { target, partition: partition(record).path()?.to_owned() })
    }

    /// Splits records by partition. Each piece has the index of its record. `None` if records are not split.
    pub(super) fn pieces(&self, records: &[R]) -> Result<Option<Routed<R>>, SinkError> {
        let Some(split) = &self.split else { return Ok(None) };
        let mut pieces = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let target = self.folder(record)?.target;
            for (partition, piece) in split(record).map_err(|error| error.at_record(index))? {
                pieces.push((index, Folder { target: target.clone(), partition }, piece));
            }
        }
        Ok(Some(pieces))
    }
}

/// Records or slices of them, each with its index in the batch and its folder.
pub(super) type Routed<T> = Vec<(usize, Folder, T)>;
