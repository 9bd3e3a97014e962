//! `MemorySink` keeps the contract that the testkit checks, and its controls work as documented.

use async_trait::async_trait;
use ratified::{
    Committed, Epoch, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext,
    sinks::composite::{Composite, CompositeError},
    spi::MemoryHandle,
    testkit::{
        BEHAVIOURS, CANCELLATION_CHECKS, DIRECT_CHECKS, HarnessError, Medium, MemoryHooks, MemorySink, SinkCall,
        SinkHarness, SinkMethod, run_all, run_cancellations, run_direct, run_optional_methods,
    },
};

const INVALID: u64 = u64::MAX;

/// Rejects one record, and gives every call await points at which it can be cancelled.
struct Remote;

#[async_trait]
impl MemoryHooks<u64> for Remote {
    async fn before(&self, _: SinkCall<'_>) -> Result<(), SinkError> {
        tokio::task::yield_now().await;
        Ok(())
    }

    fn check_records(&self, _: SinkCall<'_>, records: &[u64]) -> Result<(), SinkError> {
        if records.contains(&INVALID) { Err(SinkError::invalid_record("too large")) } else { Ok(()) }
    }

    async fn after(&self, _: SinkCall<'_>, _: Option<&SinkError>) -> Result<(), SinkError> {
        tokio::task::yield_now().await;
        Ok(())
    }
}

struct Harness;

#[async_trait]
impl SinkHarness for Harness {
    type Sink = MemorySink<u64>;
    type Location = MemorySink<u64>;

    async fn fresh(&self) -> Result<MemorySink<u64>, HarnessError> {
        Ok(MemorySink::new().direct_commit(true).hooks(Remote))
    }

    async fn instance(&self, at: &MemorySink<u64>) -> Result<MemorySink<u64>, HarnessError> {
        Ok(at.clone())
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    async fn visible(&self, at: &MemorySink<u64>) -> Result<Vec<u64>, HarnessError> {
        Ok(at.visible())
    }

    async fn break_medium(&self, at: &MemorySink<u64>) -> Result<Medium, HarnessError> {
        at.fail_next(SinkMethod::PreCommit, SinkError::indeterminate("the disk is full"));
        Ok(Medium::Broken)
    }

    fn invalid_record(&self) -> Option<u64> {
        Some(INVALID)
    }
}

#[tokio::test]
async fn the_memory_sink_passes_every_check_that_stays_in_one_process() {
    for (report, checks) in [
        (run_all(&Harness).await, BEHAVIOURS),
        (run_cancellations(&Harness).await, CANCELLATION_CHECKS),
        (run_direct(&Harness).await, DIRECT_CHECKS),
    ] {
        assert_eq!(report.held, checks, "{report}");
    }
    let optional = run_optional_methods(&Harness).await;
    optional.assert();
    assert!(optional.held.contains(&"claims_are_shared_and_apart_from_the_output"), "{optional}");
}

async fn stage(sink: &MemorySink<u64>, records: Vec<u64>) -> Result<(TxnContext, MemoryHandle), HarnessError> {
    let txn = TxnContext::new("job".parse()?, "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse()?, Epoch::FIRST);
    let mut writer = sink.writer().await?;
    let mut handle = writer.begin(&txn).await?;
    writer.write(&txn, &mut handle, records).await?;
    writer.pre_commit(&txn, &mut handle).await?;
    Ok((txn, handle))
}

#[tokio::test]
async fn planned_failures_come_in_order_and_have_no_effect() {
    let sink = MemorySink::new();
    for reason in ["first", "second", "discarded"] {
        sink.clone().fail_next(SinkMethod::Commit, SinkError::determinate(reason));
    }
    let (txn, handle) = stage(&sink, vec![1]).await.unwrap();
    for reason in ["first", "second"] {
        let error = sink.commit(&txn, &handle).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!((sink.visible(), sink.pending_transactions()), (vec![], 1));
    sink.clear_failures();
    assert_eq!(sink.commit(&txn, &handle).await.unwrap(), Committed::Now);
    assert_eq!((sink.visible(), sink.pending_transactions()), (vec![1], 0));
}

#[tokio::test]
async fn a_commit_of_fewer_records_than_were_written_is_a_loss() {
    let sink = MemorySink::new();
    let (txn, handle) = stage(&sink, vec![1, 2]).await.unwrap();
    sink.with_contents(|contents| contents.staged.values_mut().for_each(|records| records.truncate(1)));
    assert!(sink.commit(&txn, &handle).await.unwrap_err().is_lost());
    assert!(sink.visible().is_empty());
}

#[test]
fn clones_are_one_location_and_new_sinks_are_not() {
    let combine = |first: MemorySink<u64>, second: MemorySink<u64>| {
        let copy = |number: &u64, records: &mut Vec<u64>| records.push(*number);
        Composite::builder().member("first", first, copy).member("second", second, copy).build()
    };
    let sink = MemorySink::new();
    assert!(matches!(combine(sink.clone(), sink.clone()), Err(CompositeError::SamePlace { .. })));
    assert!(combine(sink, MemorySink::new()).is_ok());
}

struct WithoutClaims;

#[async_trait]
impl SinkHarness for WithoutClaims {
    type Sink = MemorySink<u64>;
    type Location = MemorySink<u64>;

    async fn fresh(&self) -> Result<MemorySink<u64>, HarnessError> {
        Ok(MemorySink::new().store_claims(false))
    }

    async fn instance(&self, at: &MemorySink<u64>) -> Result<MemorySink<u64>, HarnessError> {
        Ok(at.clone())
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    async fn visible(&self, at: &MemorySink<u64>) -> Result<Vec<u64>, HarnessError> {
        Ok(at.visible())
    }
}

#[tokio::test]
async fn a_sink_without_claims_passes_and_its_report_names_the_missing_guarantees() {
    let report = run_optional_methods(&WithoutClaims).await;
    assert!(report.is_ok() && report.to_string().contains("guarantees 9"), "{report}");
    assert!(run_optional_methods(&Harness).await.missing_guarantees.is_empty());
    assert!(run_direct(&Harness).await.to_string().contains("Implement SinkHarness::recreate_output"));
}
