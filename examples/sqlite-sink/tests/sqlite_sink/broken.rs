//! The testkit passes a correct direct sink, and fails each broken one in the check that exists for its fault.

use std::{collections::BTreeSet, path::PathBuf};

use async_trait::async_trait;
use ratified::{
    Committed, Outcome, SinkCommitter, SinkError, TxnContext,
    author::{Wrapped, Wrapper},
    direct::{Direct, DirectCommitter, DirectHandle},
    testkit::{self, DIRECT_CHECKS, DIRECT_KILL_CHECKS, HarnessError, KillHarness, SinkHarness},
};

use crate::support::{Buffered, Database, Fault, open};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Harness {
    Correct,
    Commits(Fault),
    NoUniqueKey,
    Presumes(Outcome),
    /// Reads the marker without first ending the transaction.
    SettlesTooEarly,
    /// Reports an error for every check of a commit, as if it had waited for a lock.
    CannotVerify,
    /// The buffered sink finds invalid records only in `commit`.
    RejectsTooLate,
}

#[async_trait]
impl Wrapper<Direct<Buffered>> for Harness {
    async fn settle(
        &self,
        inner: &DirectCommitter<Buffered>,
        txn: &TxnContext,
        handle: &DirectHandle,
    ) -> Result<Option<Outcome>, SinkError> {
        match self {
            Self::Presumes(outcome) => Ok(Some(*outcome)),
            Self::SettlesTooEarly => match inner.commit(txn, handle).await {
                Ok(Committed::Already) => Ok(Some(Outcome::Committed)),
                _ => Ok(Some(Outcome::Aborted)),
            },
            _ => inner.settle(txn, handle).await,
        }
    }

    async fn verify_committed(
        &self,
        inner: &DirectCommitter<Buffered>,
        txn: &TxnContext,
        handle: Option<&DirectHandle>,
    ) -> Result<(), SinkError> {
        match self {
            Self::CannotVerify => Err(SinkError::determinate("lock timeout")),
            _ => inner.verify_committed(txn, handle).await,
        }
    }
}

#[async_trait]
impl SinkHarness for Harness {
    type Sink = Wrapped<Direct<Buffered>, Self>;
    type Location = Database;

    async fn fresh(&self) -> Result<Database, HarnessError> {
        let database = Database::new();
        if *self == Self::NoUniqueKey {
            database.sink("numbers");
            database.execute("DROP TABLE numbers_markers; CREATE TABLE numbers_markers (key, value)");
        }
        Ok(database)
    }

    async fn instance(&self, at: &Database) -> Result<Self::Sink, HarnessError> {
        self.instance_at(self.address(at)).await
    }

    fn record(&self, number: u64) -> i64 {
        number.cast_signed()
    }

    async fn recreate_output(&self, at: &Database) -> Result<bool, HarnessError> {
        at.recreate_and_keep_markers();
        Ok(true)
    }

    fn invalid_record(&self) -> Option<i64> {
        (*self == Self::RejectsTooLate).then_some(-1)
    }

    async fn visible(&self, at: &Database) -> Result<Vec<u64>, HarnessError> {
        Ok(at.rows("numbers").into_iter().map(i64::cast_unsigned).collect())
    }
}

#[async_trait]
impl KillHarness for Harness {
    type Address = PathBuf;

    fn address(&self, at: &Database) -> PathBuf {
        at.path("test.db")
    }

    async fn instance_at(&self, path: PathBuf) -> Result<Self::Sink, HarnessError> {
        let fault = if let Self::Commits(fault) = self { Some(*fault) } else { None };
        Ok(Wrapped::new(Direct::new(Buffered::new(open(&path, "numbers"), fault)), *self))
    }
}

/// One test per line: the sink with this fault fails this check, with this text in the message.
macro_rules! broken_sinks {
    ($($test:ident: $harness:expr, $check:ident, $seen:literal;)*) => {
        const COVERED_CHECKS: &[&str] = &[$(stringify!($check)),*];
        $(
            #[tokio::test]
            async fn $test() {
                use Harness::*;
                let failure = testkit::$check(&$harness).await.unwrap_err();
                assert!(failure.seen.contains($seen), "{failure}");
            }
        )*
    };
}

broken_sinks! {
    late_marker_is_frozen: Commits(Fault::MarkerAfterRows), frozen_owner_cannot_commit_after_an_abort,
        "[1, 2] are visible";
    late_marker_is_killed: Commits(Fault::MarkerAfterRows), killed_direct_commit_is_settled, "Aborted, [1, 2, 3, 4";
    early_marker_is_cancelled: Commits(Fault::MarkerBeforeRows), cancelled_direct_commit_is_settled,
        "Committed, [1, 2] are";
    no_comparison: Commits(Fault::IgnoresPrevious), decide_publishes_once, "differs from Marker::previous";
    marker_outlives_table: Commits(Fault::NoTargetId), decide_publishes_once, "DirectSink::target_id";
    no_unique_key: NoUniqueKey, decide_publishes_once, "under a unique key";
    presumed_abort: Presumes(Outcome::Aborted), lost_response_is_settled_as_committed, "settle returned Aborted";
    presumed_commit: Presumes(Outcome::Committed), dropped_writer_is_settled_as_aborted, "settle returned Committed";
    outcome_is_not_final: SettlesTooEarly, frozen_owner_cannot_commit_after_an_abort, "decide succeeded";
    any_destination_settles: SettlesTooEarly, another_destination_presumes_no_abort, "settle returned Aborted";
    check_waits: CannotVerify, open_transaction_blocks_no_check, "lock timeout";
    late_rejection: RejectsTooLate, invalid_record_is_rejected_before_decide, "accepted the invalid record";
}

#[test]
fn every_direct_check_has_a_broken_sink() {
    let checks: BTreeSet<_> = DIRECT_CHECKS.iter().chain(DIRECT_KILL_CHECKS).collect();
    assert_eq!(COVERED_CHECKS.iter().collect::<BTreeSet<_>>(), checks);
}

#[tokio::test]
async fn the_sink_without_a_fault_passes() {
    let report = testkit::run_direct(&Harness::Correct).await;
    report.assert();
    assert_eq!(report.skipped, ["invalid_record_is_rejected_before_decide"]);
}
