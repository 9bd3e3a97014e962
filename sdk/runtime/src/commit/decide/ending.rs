//! Committing: what comes after what, and which of several comes first.

use std::collections::BTreeMap;

use ratified_protocol::{MaybeKnown, TxnId, TxnState};

/// What is next for a transaction that must be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// Have it decided.
    Decide,
    /// It is decided: only now may the sink make it visible.
    Apply(Acked),
    /// It is visible: only now may the coordinator forget it.
    Acknowledge,
    /// Nothing.
    Done,
}

/// Whether the coordinator had heard before that the sink has applied it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acked {
    /// It had.
    Before,
    /// It is still to be told.
    NotYet,
}

impl Course {
    /// From where a transaction stands that is decided for commit. It is applied also when all have acknowledged it: the
    /// sink that has done so may be one that was put back.
    pub fn decided(state: &MaybeKnown<TxnState>) -> Self {
        Self::Apply(if state.is_terminal() { Acked::Before } else { Acked::NotYet })
    }

    /// The sink shows it.
    pub const fn applied(self) -> Self {
        match self {
            Self::Apply(Acked::Before) => Self::Done,
            _ => Self::Acknowledge,
        }
    }
}

/// What is completed and not finished to its end; `T`: what it takes.
#[derive(Debug, Clone)]
pub struct Endings<T>(BTreeMap<TxnId, T>);

impl<T> Default for Endings<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Endings<T> {
    /// One more.
    pub fn enqueue(&mut self, id: TxnId, ending: T) {
        self.0.insert(id, ending);
    }

    /// The one to be finished next: the oldest.
    pub fn first(&self) -> Option<&T> {
        self.0.values().next()
    }

    /// It is finished to its end.
    pub fn finished(&mut self, id: TxnId) {
        self.0.remove(&id);
    }

    /// All of them, oldest first; a snapshot names them, whether they are decided or not.
    pub fn unfinished(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_decided_is_applied_and_then_acknowledged_unless_it_was_before() {
        let course = Course::decided(&TxnState::Committing.into());
        assert_eq!(course, Course::Apply(Acked::NotYet));
        assert_eq!(course.applied(), Course::Acknowledge);
        let course = Course::decided(&TxnState::Committed.into());
        assert_eq!(course, Course::Apply(Acked::Before));
        assert_eq!(course.applied(), Course::Done);
    }

    #[test]
    fn the_oldest_is_next_until_it_is_finished_to_its_end() {
        let id = |last| TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).unwrap();
        let mut endings = Endings::default();
        for number in [2, 1, 3] {
            endings.enqueue(id(number), number);
        }
        assert_eq!((endings.first(), endings.count()), (Some(&1), 3));
        endings.finished(id(1));
        assert!(endings.unfinished().eq([&2, &3]));
        assert_eq!((endings.first(), endings.count()), (Some(&2), 2));
    }
}
