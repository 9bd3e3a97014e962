//! Notices that a partition of the output was recreated after it had received rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Each marker carries this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// Counts the times that a job has continued in recreated partitions.
    generation: u64,
    /// The creation time of each partition that has rows.
    created: BTreeMap<usize, u64>,
}

impl Identity {
    /// The id of the output whose partitions were created at these times.
    pub(super) fn generation(&self, present: &[u64]) -> u64 {
        self.generation + u64::from(self.created.iter().any(|(index, time)| present.get(*index) != Some(time)))
    }

    /// The identity after a commit to these partitions.
    pub(super) fn after(&self, present: &[u64], written: impl Iterator<Item = usize>) -> Self {
        let kept =
            self.created.iter().filter(|(index, time)| present.get(**index) == Some(time)).map(|(index, _)| *index);
        let created = kept.chain(written).filter_map(|index| Some((index, *present.get(index)?))).collect();
        Self { generation: self.generation(present), created }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_partition_that_had_rows_changes_the_generation_and_only_once() {
        let identity = Identity::default().after(&[10, 11], [1].into_iter());
        assert_eq!(serde_json::to_string(&identity).unwrap(), r#"{"generation":0,"created":{"1":11}}"#);
        assert_eq!([&[20, 11, 22][..], &[10, 21], &[10]].map(|present| identity.generation(present)), [0, 1, 1]);
        assert_eq!(identity.after(&[20, 21], [0].into_iter()).generation(&[20, 31]), 1);
    }
}
