//! Lets the splits of one process share a dead-letter budget.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{budget::Tally, topics::Topics};

#[derive(Debug, Default)]
struct Counts {
    inputs: AtomicU64,
    rejected: AtomicU64,
}

/// Counts the inputs of all splits, and those that the other splits have received during this one's checkpoint.
#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Siblings {
    all: Arc<Counts>,
    /// The part of `all` that is this split's own, or precedes its checkpoint.
    excluded: Arc<Counts>,
    topics: Arc<Mutex<Topics>>,
}

impl Siblings {
    /// The view of another split.
    pub(in crate::job) fn member(&self) -> Self {
        Self { all: self.all.clone(), excluded: Arc::default(), topics: self.topics.clone() }
    }

    pub(super) fn topics(&self) -> MutexGuard<'_, Topics> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn receive(&self, inputs: u64, rejected: u64) {
        for counts in [&self.all, &self.excluded] {
            counts.inputs.fetch_add(inputs, Relaxed);
            counts.rejected.fetch_add(rejected, Relaxed);
        }
    }

    pub(super) fn start_checkpoint(&self) {
        self.excluded.inputs.store(self.all.inputs.load(Relaxed), Relaxed);
        self.excluded.rejected.store(self.all.rejected.load(Relaxed), Relaxed);
    }

    /// Adds the other splits' inputs. A checkpoint without rejections is evaluated alone, so it never stops the job.
    pub(super) fn add_to(&self, own: Tally) -> Tally {
        if own.rejected == 0 {
            return own;
        }
        let others = |all: &AtomicU64, excluded: &AtomicU64| all.load(Relaxed).saturating_sub(excluded.load(Relaxed));
        Tally {
            inputs: own.inputs + others(&self.all.inputs, &self.excluded.inputs),
            rejected: own.rejected + others(&self.all.rejected, &self.excluded.rejected),
            ..own
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_is_evaluated_with_the_inputs_of_the_others_during_its_checkpoint() {
        let job = Siblings::default();
        let first = job.member();
        let second = job.member();
        second.receive(7, 7);
        first.start_checkpoint();
        first.receive(120, 120);
        second.receive(5000, 3);
        let combined = |rejected| first.add_to(Tally { inputs: 120, rejected, ..Tally::default() });
        assert_eq!([combined(120), combined(0)].map(|tally| (tally.inputs, tally.rejected)), [(5120, 123), (120, 0)]);
    }
}
