//! Tests `Driver`, which runs an operation on etcd: retries, backoff, timeouts, and the detection of a restored etcd.
//!
//! The driver does no I/O. `command(now, known_revision)` returns the transaction to send, given the highest etcd
//! revision seen so far. `handle_response(now, result)` returns the next action: `Send` means to send the next
//! transaction at once, and `AskAnother(delay)` means to retry on another endpoint after that delay.
//!
//! A read can return a revision below the known one for two reasons: the etcd member lags, or etcd was restored from a
//! snapshot and has lost data. To find out which, the driver sends a *barrier*: a no-op that passes through etcd's Raft
//! log, and so returns the true current revision.

use std::time::Duration;

use ratified_cluster::{
    etcd::{EtcdError, Revision},
    machine::{Driver, MachineError, NextAction},
    ownership::ConfirmOwnership,
};
use ratified_etcd_model::Etcd;

use crate::support::{batch, bootstrapped_etcd, claim, join, member, owned_partition};

const TIMEOUT: Duration = Duration::from_secs(10);

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns an etcd error with this gRPC status code.
fn error(code: u32, message: &str) -> EtcdError {
    EtcdError::Error { code, message: message.to_owned() }
}

/// Returns etcd, and the driver of a read that confirms the ownership of a partition.
fn confirmation_driver() -> (Etcd, Driver<ConfirmOwnership>) {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    // Node 1 claims partition 0, with the nonce 10.
    let token = claim(&mut etcd, 0, 1, 10);
    (etcd, Driver::new(ConfirmOwnership::new(token), TIMEOUT))
}

#[test]
fn failed_request_is_retried_on_another_endpoint_with_backoff_until_the_timeout() {
    let (_, mut driver) = confirmation_driver();
    let unavailable = || Err(error(14, "unavailable"));
    // The first attempt is at 1000 ms. Each retry sends the same transaction, and the delay doubles.
    let first = driver.command(millis(1000), Revision(0));
    assert_eq!(driver.handle_response(millis(1001), unavailable()), Ok(NextAction::SendToNextEndpoint(millis(10))));
    assert_eq!(driver.command(millis(1011), Revision(0)), first);
    assert_eq!(driver.handle_response(millis(1012), unavailable()), Ok(NextAction::SendToNextEndpoint(millis(20))));
    // The timeout of 10 s counts from the first attempt, so it ends at 11,000 ms.
    assert_eq!(driver.handle_response(millis(10_999), unavailable()), Ok(NextAction::SendToNextEndpoint(millis(40))));
    let error = driver.handle_response(millis(11_000), unavailable()).unwrap_err();
    assert_eq!(error.to_string(), "etcd request timed out after 10s; last error: error 14: unavailable");
}

#[test]
fn invalid_auth_token_causes_a_login_and_permission_denied_is_permanent() {
    let (_, mut driver) = confirmation_driver();
    // The first error means to log in and retry after 10 ms. The second ends the operation (`Rejected`).
    driver.command(millis(0), Revision(0));
    assert_eq!(
        driver.handle_response(millis(0), Err(error(16, "invalid auth token"))),
        Ok(NextAction::Login(millis(10)))
    );
    assert_eq!(
        driver.handle_response(millis(0), Err(error(7, "permission denied"))),
        Err(MachineError::Rejected("error 7: permission denied".to_owned()))
    );
}

#[test]
fn stale_read_is_retried_after_a_barrier_shows_no_data_loss() {
    let (mut etcd, mut driver) = confirmation_driver();
    let read = driver.command(millis(0), etcd.revision());
    // Keep this response, and then advance etcd's revision, so that the response is stale.
    let stale = etcd.txn(&read);
    etcd.set("other".into(), Some("1".into()));
    let known_revision = etcd.revision();
    // A lagging etcd member either returns an old revision, or reports that it has not reached the requested one.
    for suspicious in [stale, Err(error(11, "required revision is a future revision"))] {
        driver.command(millis(0), known_revision);
        // The driver suspects a restore (`is_confirming`), and sends a barrier at once. The barrier must look like a
        // write, because etcd serves a read without its Raft log.
        assert_eq!(driver.handle_response(millis(0), suspicious), Ok(NextAction::Send));
        let barrier = driver.command(millis(0), known_revision);
        assert!(driver.is_confirming() && !barrier.is_read_only());
        // The barrier returns the known revision, so nothing was lost. The original read is retried on another
        // endpoint.
        assert!(matches!(driver.handle_response(millis(0), etcd.txn(&barrier)), Ok(NextAction::SendToNextEndpoint(_))));
        // The barrier must not raise the revision. Otherwise barriers could bring a restored etcd back up to the known
        // revision, and the restore would go unnoticed.
        assert_eq!(etcd.revision(), known_revision, "the barrier must not hide a loss");
        assert_eq!(driver.command(millis(0), known_revision), read);
    }
    // An up-to-date response finishes the read.
    assert_eq!(driver.handle_response(millis(0), etcd.txn(&read)), Ok(NextAction::Done(())));
}

#[test]
fn old_revision_confirmed_by_a_barrier_means_etcd_was_restored() {
    let (mut etcd, mut driver) = confirmation_driver();
    // The process has seen a revision that etcd no longer has, as it would after a restore.
    let known_revision = Revision(etcd.revision().0 + 1);
    let read = driver.command(millis(0), known_revision);
    // The read returns an old revision, so a barrier follows. Its first attempt fails.
    assert_eq!(driver.handle_response(millis(0), etcd.txn(&read)), Ok(NextAction::Send));
    let barrier = driver.command(millis(0), known_revision);
    driver.handle_response(millis(0), Err(error(14, "unavailable"))).unwrap();
    assert_eq!(driver.command(millis(0), known_revision), barrier, "a failed barrier must be retried");
    // The barrier cannot be stale, so its old revision proves the restore.
    assert_eq!(driver.handle_response(millis(0), etcd.txn(&barrier)), Err(MachineError::REVISION_DECREASED));
}

#[test]
fn write_that_reuses_a_known_revision_means_etcd_was_restored() {
    let (mut etcd, token, log) = owned_partition();
    let mut driver = Driver::new(log.append(token, batch(1, &["ma=1"]), 4096).unwrap(), TIMEOUT);
    // The process has already seen the revision that this write will get. A write always creates a new revision, so
    // etcd must have gone back in time. Writes pass through the Raft log, so no barrier is needed to prove it.
    let write = driver.command(millis(0), Revision(etcd.revision().0 + 1));
    assert_eq!(driver.handle_response(millis(0), etcd.txn(&write)), Err(MachineError::REVISION_DECREASED));
}
