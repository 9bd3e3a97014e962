//! A batch over many clients: each owner gets what is for its partitions.

use std::collections::BTreeMap;

use ratified_protocol::{BatchResult, ManyAnswer, Problem};

use super::RoutingError;
use crate::partition::Partition;

/// Which operations of a batch go to which partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitBatch {
    places: BTreeMap<Partition, Vec<usize>>,
    count: usize,
}

impl SplitBatch {
    /// Cuts a batch by the partition of each of its operations; one that has none is answered by who has found that out.
    pub fn new(partitions: impl IntoIterator<Item = Option<Partition>>) -> Self {
        let mut parts = Self { places: BTreeMap::new(), count: 0 };
        for partition in partitions {
            if let Some(partition) = partition {
                parts.places.entry(partition).or_default().push(parts.count);
            }
            parts.count += 1;
        }
        parts
    }

    /// The places of the operations that each partition gets.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, &[usize])> {
        self.places.iter().map(|(partition, places)| (*partition, places.as_slice()))
    }

    /// Puts the answers together again, in the order of the operations. `known` are those that no partition was asked for.
    ///
    /// A part that was not answered fails alone: its operations may have been carried out unless the refusal says otherwise.
    pub fn join(
        &self,
        known: BTreeMap<usize, BatchResult>,
        mut answers: BTreeMap<Partition, Result<ManyAnswer, Problem>>,
    ) -> ManyAnswer {
        let unknown = || BatchResult::rejected(RoutingError::Unknown.problem());
        let mut results = known;
        for (partition, places) in &self.places {
            match answers.remove(partition) {
                Some(Ok(answer)) if answer.results.len() == places.len() => {
                    results.extend(places.iter().copied().zip(answer.results));
                }
                Some(Err(problem)) => {
                    results.extend(places.iter().map(|place| (*place, BatchResult::rejected(problem.clone()))));
                }
                // What answers so has not understood the question.
                Some(Ok(_)) | None => results.extend(places.iter().map(|place| (*place, unknown()))),
            }
        }
        ManyAnswer::new((0..self.count).map(|place| results.remove(&place).unwrap_or_else(unknown)).collect())
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{Code, Txn, TxnState};

    use super::*;
    use crate::partition::Partitions;

    fn done(name: &str) -> BatchResult {
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        BatchResult::succeeded(200, Txn::new(name.parse().unwrap(), id, TxnState::Committed))
    }

    #[test]
    fn each_part_succeeds_or_fails_alone_and_results_keep_their_places() {
        let [zero, one, two, three] = [0, 1, 2, 3].map(|number| Partitions::MAX.get(number).unwrap());
        let parts = SplitBatch::new([Some(one), None, Some(zero), Some(one), Some(two), Some(three)]);
        let asked: Vec<_> = parts.iter().map(|(partition, places)| (partition.number(), places.to_vec())).collect();
        assert_eq!(asked, [(0, vec![2]), (1, vec![0, 3]), (2, vec![4]), (3, vec![5])]);
        let malformed = BatchResult::rejected(Problem::new(Code::InvalidArgument, "op: missing"));
        let answers = BTreeMap::from([
            (one, Ok(ManyAnswer::new(vec![done("a"), done("d")]))),
            (zero, Err(RoutingError::Loading.problem())),
            (two, Ok(ManyAnswer::new(Vec::new()))),
        ]);
        let joined = parts.join(BTreeMap::from([(1, malformed)]), answers);
        let told = |result: &BatchResult| match (&result.txn, &result.problem) {
            (Some(txn), None) => txn.client_name.to_string(),
            (None, Some(problem)) => format!("{} {}", result.status, problem.code),
            _ => String::new(),
        };
        let told: Vec<_> = joined.results.iter().map(told).collect();
        let unknown = "503 STORAGE_UNAVAILABLE";
        assert_eq!(told, ["a", "400 INVALID_ARGUMENT", "503 COORDINATOR_LOADING", "d", unknown, unknown]);
    }
}
