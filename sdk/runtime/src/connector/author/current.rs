//! The transaction that a writer works on.

use std::mem;

use ratified_protocol::TxnId;

use crate::{connector::TxnContext, error::SinkError};

/// A writer's current transaction. `O` is its state while open, and `P` its state once prepared.
///
/// Each call takes the state out and stores its result. A failure is sticky: every later call for the transaction
/// returns it. A cancelled call stores nothing, and so counts as a failure.
#[derive(Debug)]
pub struct Current<O, P> {
    txn: Option<(TxnId, Kept<O, P>)>,
}

#[derive(Debug)]
enum Kept<O, P> {
    Whole(Stage<O, P>),
    Failed(SinkError),
}

/// The state of a transaction in a writer.
#[derive(Debug)]
pub enum Stage<O, P> {
    /// Accepting records.
    Open(O),
    /// Flushed by `pre_commit`.
    Prepared(P),
}

impl<O, P> Default for Current<O, P> {
    fn default() -> Self {
        Self { txn: None }
    }
}

impl<O, P> Current<O, P> {
    /// Starts a new transaction and drops the previous state.
    pub fn begin(&mut self, txn: &TxnContext, open: O) {
        self.txn = Some((txn.txn_id, Kept::Whole(Stage::Open(open))));
    }

    /// Drops the current state.
    pub fn clear(&mut self) {
        self.txn = None;
    }

    /// The state of the transaction, if it is open.
    pub fn open(&self) -> Option<&O> {
        match &self.txn {
            Some((_, Kept::Whole(Stage::Open(open)))) => Some(open),
            _ => None,
        }
    }

    /// Takes the state out. The transaction counts as failed until [`put`](Self::put) is called.
    ///
    /// # Errors
    /// The transaction failed earlier, or is not the current one.
    pub fn take(&mut self, txn: &TxnContext) -> Result<Stage<O, P>, SinkError> {
        let Some((txn_id, kept)) = self.txn.as_mut().filter(|(txn_id, _)| *txn_id == txn.txn_id) else {
            return Err(SinkError::unusable(format!("{} was not begun by this writer", txn.txn_id)));
        };
        let dropped =
            SinkError::indeterminate(format!("an earlier call for {txn_id} was cancelled; abort the transaction"));
        match mem::replace(kept, Kept::Failed(dropped)) {
            Kept::Whole(stage) => Ok(stage),
            Kept::Failed(error) => {
                *kept = Kept::Failed(error.clone());
                Err(error)
            }
        }
    }

    /// Like [`take`](Self::take), for writing records.
    ///
    /// # Errors
    /// As for `take`, or the transaction is already prepared. It then stays prepared.
    pub fn take_open(&mut self, txn: &TxnContext) -> Result<O, SinkError> {
        match self.take(txn)? {
            Stage::Open(open) => Ok(open),
            prepared @ Stage::Prepared(_) => {
                self.put(Ok(prepared))?;
                Err(SinkError::unusable(format!(
                    "{} is already prepared; begin a new transaction to write more records",
                    txn.txn_id
                )))
            }
        }
    }

    /// Stores the result of a call.
    ///
    /// # Errors
    /// Returns the stored error, for the caller to propagate.
    pub fn put(&mut self, stage: Result<Stage<O, P>, SinkError>) -> Result<(), SinkError> {
        let error = stage.as_ref().err().cloned();
        if let Some((_, kept)) = &mut self.txn {
            *kept = stage.map_or_else(Kept::Failed, Kept::Whole);
        }
        error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Epoch;

    use super::*;
    use crate::error::Certainty;

    fn txn(number: u8) -> TxnContext {
        let id = format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e{number:02x}");
        TxnContext::new("c".parse().unwrap(), id.parse().unwrap(), Epoch::FIRST)
    }

    fn begun() -> Current<u8, u8> {
        let mut current = Current::default();
        current.begin(&txn(1), 7);
        current
    }

    #[test]
    fn a_stored_state_can_be_taken_again() {
        let mut current = begun();
        assert_eq!(current.take_open(&txn(1)).unwrap(), 7);
        current.put(Ok(Stage::Open(8))).unwrap();
        assert!(matches!(current.take(&txn(1)).unwrap(), Stage::Open(8)));
        current.put(Ok(Stage::Prepared(9))).unwrap();
        let error = current.take_open(&txn(1)).unwrap_err().to_string();
        assert!(error.ends_with("is already prepared; begin a new transaction to write more records"), "{error}");
        assert!(matches!(current.take(&txn(1)).unwrap(), Stage::Prepared(9)));
    }

    #[test]
    fn a_failure_is_returned_by_every_later_call() {
        let mut current = begun();
        current.take(&txn(1)).unwrap();
        assert_eq!(
            current.put(Err(SinkError::rejected("full"))).unwrap_err().to_string(),
            SinkError::rejected("full").to_string()
        );
        for _ in 0..2 {
            assert_eq!(current.take(&txn(1)).unwrap_err().to_string(), SinkError::rejected("full").to_string());
        }
    }

    #[test]
    fn a_call_that_stores_no_result_counts_as_failed() {
        let mut current = begun();
        current.take(&txn(1)).unwrap();
        for _ in 0..2 {
            let error = current.take(&txn(1)).unwrap_err();
            assert!(matches!(error, SinkError::Retry { certainty: Certainty::Indeterminate, .. }), "{error}");
            assert!(error.to_string().ends_with("was cancelled; abort the transaction"), "{error}");
        }
    }

    #[test]
    fn another_transaction_is_rejected() {
        let mut current = begun();
        let expected = SinkError::rejected(format!("{} was not begun by this writer", txn(2).txn_id)).to_string();
        assert_eq!(current.take(&txn(2)).unwrap_err().to_string(), expected);
        current.clear();
        assert!(current.take(&txn(1)).is_err());
    }
}
