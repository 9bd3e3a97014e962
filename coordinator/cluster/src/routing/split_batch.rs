//! Splits a batch request with operations on many clients by partition, and reassembles the partitions' responses.
//!
//! Each operation, such as a commit, concerns one client, and each client belongs to one partition. A `ManyResponse` is
//! the response to a batch, with one `BatchResult` for each operation. A `Problem` is an error response.

use std::collections::BTreeMap;

use ratified_protocol::{BatchResult, ManyResponse, Problem};

use super::RoutingError;
use crate::partition::Partition;

/// The assignment of a batch's operations to partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitBatch {
    /// For each partition, the indexes of its operations in the batch.
    indexes: BTreeMap<Partition, Vec<usize>>,
    operation_count: usize,
}

impl SplitBatch {
    /// Splits a batch, given the partition of each operation in order.
    ///
    /// `None` marks an operation without a partition, such as a malformed one. The caller must pass its result to
    /// [`join`](Self::join).
    pub fn new(partitions: impl IntoIterator<Item = Option<Partition>>) -> Self {
        let mut split = Self { indexes: BTreeMap::new(), operation_count: 0 };
        for partition in partitions {
            if let Some(partition) = partition {
                split.indexes.entry(partition).or_default().push(split.operation_count);
            }
            split.operation_count += 1;
        }
        split
    }

    /// Returns each partition with the indexes of its operations.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, &[usize])> {
        self.indexes.iter().map(|(partition, indexes)| (*partition, indexes.as_slice()))
    }

    /// Reassembles the partitions' responses in the order of the original operations.
    ///
    /// `local_results` has the results of the operations that were sent to no partition, by index. If a partition
    /// fails, only its own operations fail. They may have been applied, unless the error rules that out.
    pub fn join(
        &self,
        local_results: BTreeMap<usize, BatchResult>,
        mut responses: BTreeMap<Partition, Result<ManyResponse, Problem>>,
    ) -> ManyResponse {
        let outcome_unknown = || BatchResult::rejected(RoutingError::Unknown.problem());
        let mut results = local_results;
        for (partition, indexes) in &self.indexes {
            match responses.remove(partition) {
                Some(Ok(response)) if response.results.len() == indexes.len() => {
                    results.extend(indexes.iter().copied().zip(response.results));
                }
                Some(Err(problem)) => {
                    results.extend(indexes.iter().map(|index| (*index, BatchResult::rejected(problem.clone()))));
                }
                // The response is missing, or has the wrong number of results and cannot be matched to the operations.
                Some(Ok(_)) | None => results.extend(indexes.iter().map(|index| (*index, outcome_unknown()))),
            }
        }
        let in_order = (0..self.operation_count).map(|index| results.remove(&index).unwrap_or_else(outcome_unknown));
        ManyResponse::new(in_order.collect())
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{Code, Txn, TxnState};

    use super::*;
    use crate::partition::Partitions;

    fn committed(name: &str) -> BatchResult {
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        BatchResult::succeeded(200, Txn::new(name.parse().unwrap(), id, TxnState::Committed))
    }

    #[test]
    fn partitions_fail_independently_and_results_keep_their_order() {
        let [zero, one, two, three] = [0, 1, 2, 3].map(|number| Partitions::MAX.get(number).unwrap());
        // There are six operations. The one at index 1 is malformed, so it has no partition.
        let split = SplitBatch::new([Some(one), None, Some(zero), Some(one), Some(two), Some(three)]);
        let assigned: Vec<_> =
            split.iter().map(|(partition, indexes)| (partition.number(), indexes.to_vec())).collect();
        assert_eq!(assigned, [(0, vec![2]), (1, vec![0, 3]), (2, vec![4]), (3, vec![5])]);
        let malformed = BatchResult::rejected(Problem::new(Code::InvalidArgument, "op: missing"));
        // Partition 1 succeeds, partition 0 fails, partition 2 returns too few results, and partition 3 does not
        // respond.
        let responses = BTreeMap::from([
            (one, Ok(ManyResponse::new(vec![committed("a"), committed("d")]))),
            (zero, Err(RoutingError::Loading.problem())),
            (two, Ok(ManyResponse::new(Vec::new()))),
        ]);
        let joined = split.join(BTreeMap::from([(1, malformed)]), responses);
        // Describe a success by its client's name, and an error by its HTTP status and its code.
        let describe = |result: &BatchResult| match (&result.txn, &result.problem) {
            (Some(txn), None) => txn.client_name.to_string(),
            (None, Some(problem)) => format!("{} {}", result.status, problem.code),
            _ => String::new(),
        };
        let results: Vec<_> = joined.results.iter().map(describe).collect();
        // The operations of partitions 2 and 3 may have been applied. This error reports such an unknown outcome.
        let unknown = "503 STORAGE_UNAVAILABLE";
        assert_eq!(results, ["a", "400 INVALID_ARGUMENT", "503 COORDINATOR_LOADING", "d", unknown, unknown]);
    }
}
