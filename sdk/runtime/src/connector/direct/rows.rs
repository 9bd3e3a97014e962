//! A marker as a base and a [commit row](crate::connector::commit_row), for a sink that stores them apart.
//!
//! Such a marker's value is the JSON of a `State` of version 2, a line break, and the row's text. The base's revision
//! is the row's token. A direct commit changes only the row. Every other write draws a new revision, so the row always
//! changes, and comparing it compares the whole marker.

use std::sync::Arc;

use ratified_protocol::TxnId;

use super::state::State;
use crate::{
    connector::{
        Key,
        commit_row::{Base, CommitRow},
    },
    error::SinkError,
};

/// The two parts of a marker's value. See [`DirectHooks::has_commit_row`](crate::spi::DirectHooks::has_commit_row).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkerRows<'a> {
    /// The value without its commit row.
    pub base: &'a str,
    /// `None` for a marker of one row.
    pub row: Option<CommitRow>,
}

impl<'a> MarkerRows<'a> {
    /// The parts of a value.
    pub fn of(value: &'a str) -> Self {
        match value.rsplit_once('\n') {
            Some((base, row)) => Self { base, row: CommitRow::from_text(row) },
            None => Self { base: value, row: None },
        }
    }

    /// The value that consists of these parts. A marker of one row ignores a commit row that an earlier one has left.
    pub fn join(&self) -> String {
        match self.row.as_ref().filter(|_| self.base.starts_with(r#"{"version":2,"#)) {
            Some(row) => format!("{}\n{}", self.base, row.to_text()),
            None => self.base.to_owned(),
        }
    }
}

/// A marker as stored, which the next compare-and-set must name exactly, and its decoded form.
pub(super) struct Stored {
    pub(super) text: String,
    pub(super) state: State,
    /// `None` unless the marker has a commit row, and its base has the record of a commit.
    base: Option<BaseState>,
}

#[derive(Clone)]
struct BaseState {
    state: Arc<State>,
    record: Base,
}

impl BaseState {
    fn of(state: &State) -> Option<Self> {
        let value = state.claim(&Key::Commit(state.last_direct_commit()?).to_string()).ok()??;
        Some(Self { record: Base::new(state.revision, &value)?, state: Arc::new(state.clone()) })
    }

    fn with(&self, row: &CommitRow) -> Option<State> {
        Some(self.state.after_direct_commit(row.txn()?, self.record.value(row)?))
    }
}

impl Stored {
    pub(super) fn decode(key: &str, text: String) -> Result<Self, SinkError> {
        let stored = Self::decode_any(text, |base| State::decode(key, base))?;
        stored.ok_or_else(|| {
            SinkError::unusable(format!(
                "the commit row of {key} is missing, or does not belong to its marker. Restore the rows {key} and \
                 at/{key} together. Otherwise delete both, and set the job's position with `seek`"
            ))
        })
    }

    /// The state in the value of any client's marker.
    pub(super) fn state_in(value: &str) -> Option<State> {
        Some(Self::decode_any(value.to_owned(), |base| serde_json::from_str(base)).ok()??.state)
    }

    /// The base alone has an earlier position, so without its row the result is `None`.
    fn decode_any<E>(text: String, decode: impl FnOnce(&str) -> Result<State, E>) -> Result<Option<Self>, E> {
        let MarkerRows { base, row } = MarkerRows::of(&text);
        let state = decode(base)?;
        if !state.has_commit_row() {
            return Ok(Some(Self { text, state, base: None }));
        }
        let Some(row) = row.filter(|row| row.has_base(state.revision)) else { return Ok(None) };
        let base = BaseState::of(&state);
        let state = if row.txn().is_some() { base.as_ref().and_then(|base| base.with(&row)) } else { Some(state) };
        Ok(state.map(|state| Self { text, state, base }))
    }

    /// A marker that has all of this state in its base, under a new revision.
    pub(super) fn whole(mut state: State) -> Result<Self, SinkError> {
        let json = state.revise()?;
        if !state.has_commit_row() {
            return Ok(Self { text: json, state, base: None });
        }
        let text = MarkerRows { base: &json, row: Some(CommitRow::of_base(state.revision)) }.join();
        Ok(Self { text, base: BaseState::of(&state), state })
    }

    /// The marker that replaces this one. It keeps the base if only a direct commit separates `next` from it.
    pub(super) fn followed_by(&self, mut next: State) -> Result<Self, SinkError> {
        let new_commit = next.last_direct_commit().filter(|txn| Some(*txn) != self.state.last_direct_commit());
        let Some((txn, mut base)) = new_commit.zip(self.base.clone()) else { return Self::whole(next) };
        next.revision = txn.as_uuid();
        match row_of(&mut base, txn, &next) {
            Some(row) => {
                let text = MarkerRows { row: Some(row), ..MarkerRows::of(&self.text) }.join();
                Ok(Self { text, state: next, base: Some(base) })
            }
            None => Self::whole(next),
        }
    }
}

fn row_of(base: &mut BaseState, txn: TxnId, next: &State) -> Option<CommitRow> {
    let value = next.claim(&Key::Commit(txn).to_string()).ok()??;
    let row = base.record.row(txn, &value)?;
    (base.state.after_direct_commit(txn, value) == *next).then_some(row)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::{
        CommitRecord,
        commit_row::tests::{id, value},
        direct::state::{Changes, Commit, Proof},
    };

    fn commit(stored: &Stored, number: u64) -> Stored {
        let mut next = stored.state.clone();
        next.add(Commit::direct(id(number)), 128);
        next.use_commit_row(id(number));
        let record = CommitRecord::new(String::new(), id(number), Some(id(number - 1))).prepared(value(number), true);
        next.change_claims(&record.changes().into_iter().collect());
        stored.followed_by(next).unwrap()
    }

    fn after_two_commits() -> Stored {
        commit(&commit(&Stored::whole(State::new("job")).unwrap(), 5), 6)
    }

    #[test]
    fn the_first_commit_converts_a_marker_and_the_next_changes_only_its_row() {
        let old = Stored::whole(State::new("job")).unwrap();
        let first = commit(&old, 5);
        let second = commit(&first, 6);
        assert!(old.text.starts_with(r#"{"version":1,"#) && MarkerRows::of(&old.text).row.is_none());
        assert!(first.text.starts_with(r#"{"version":2,"#));
        assert_eq!(MarkerRows::of(&second.text).base, MarkerRows::of(&first.text).base);
        assert_eq!(Stored::decode("job", second.text.clone()).unwrap().state, second.state);
    }

    #[test]
    fn an_id_before_the_row_is_unknown_and_a_later_one_is_absent() {
        let state = Stored::state_in(&after_two_commits().text).unwrap();
        let proofs = [4, 5, 6, 7].map(|number| state.proof(Commit::direct(id(number))));
        assert_eq!(proofs, [Proof::Expired, Proof::Expired, Proof::Present, Proof::Absent]);
    }

    #[test]
    fn any_other_change_writes_a_base_with_another_token() {
        let stored = after_two_commits();
        let mut claimed = stored.state.clone();
        claimed.change_claims(&Changes::from([("claim".to_owned(), Some(Vec::new()))]));
        for next in [stored.state.clone(), claimed] {
            let written = stored.followed_by(next).unwrap();
            assert_eq!(MarkerRows::of(&written.text).row, Some(CommitRow::of_base(written.state.revision)));
            assert!(!MarkerRows::of(&stored.text).row.unwrap().has_base(written.state.revision));
        }
    }

    #[test]
    fn a_base_without_its_row_has_no_position() {
        let stored = after_two_commits();
        let base = MarkerRows::of(&stored.text).base;
        for row in [None, MarkerRows::of(&after_two_commits().text).row] {
            let error = Stored::decode("job", MarkerRows { base, row }.join()).err().unwrap();
            assert!(error.to_string().contains("the commit row of job is missing"), "{error}");
        }
    }

    #[test]
    fn a_new_marker_ignores_the_row_of_a_deleted_one() {
        let new = Stored::whole(State::new("job")).unwrap();
        let row = MarkerRows::of(&after_two_commits().text).row;
        assert_eq!(MarkerRows { base: &new.text, row }.join(), new.text);
    }
}
