use std::time::Duration;

use ratified_cluster::{
    etcd::{EtcdError, Revision},
    machine::{Driver, MachineError, NextAction},
    ownership::ConfirmOwnership,
};

use crate::support::{batch, bootstrapped_etcd, claim, join, member, owned_partition};

const PATIENCE: Duration = Duration::from_secs(10);

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn error(code: u32, message: &str) -> EtcdError {
    EtcdError::Error { code, message: message.to_owned() }
}

fn exchange() -> (ratified_etcd_model::Etcd, Driver<ConfirmOwnership>) {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let hold = claim(&mut etcd, 0, 1, 10);
    (etcd, Driver::new(ConfirmOwnership::new(hold), PATIENCE))
}

#[test]
fn without_an_answer_the_same_is_asked_of_another_one_until_patience_ends() {
    let (_, mut exchange) = exchange();
    let cut = || Err(error(14, "unavailable"));
    let first = exchange.command(at(1000), Revision(0));
    assert_eq!(exchange.handle_response(at(1001), cut()), Ok(NextAction::AskAnother(at(10))));
    assert_eq!(exchange.command(at(1011), Revision(0)), first);
    assert_eq!(exchange.handle_response(at(1012), cut()), Ok(NextAction::AskAnother(at(20))));
    assert_eq!(exchange.handle_response(at(10_999), cut()), Ok(NextAction::AskAnother(at(40))));
    let error = exchange.handle_response(at(11_000), cut()).unwrap_err();
    assert_eq!(error.to_string(), "etcd request timed out after 10s; last error: error 14: unavailable");
}

#[test]
fn a_token_that_is_not_valid_is_renewed_and_a_refusal_is_final() {
    let (_, mut exchange) = exchange();
    exchange.command(at(0), Revision(0));
    assert_eq!(exchange.handle_response(at(0), Err(error(16, "invalid auth token"))), Ok(NextAction::Login(at(10))));
    assert_eq!(
        exchange.handle_response(at(0), Err(error(7, "permission denied"))),
        Err(MachineError::Refused("error 7: permission denied".to_owned()))
    );
}

#[test]
fn a_stale_read_is_discarded_and_repeated_once_the_raft_log_shows_no_loss() {
    let (mut etcd, mut exchange) = exchange();
    let read = exchange.command(at(0), etcd.revision());
    let stale = etcd.txn(&read);
    etcd.set("other".into(), Some("1".into()));
    let known = etcd.revision();
    for suspicious in [stale, Err(error(11, "required revision is a future revision"))] {
        exchange.command(at(0), known);
        assert_eq!(exchange.handle_response(at(0), suspicious), Ok(NextAction::Ask));
        let barrier = exchange.command(at(0), known);
        assert!(exchange.is_confirming() && !barrier.is_read_only());
        assert!(matches!(exchange.handle_response(at(0), etcd.txn(&barrier)), Ok(NextAction::AskAnother(_))));
        assert_eq!(etcd.revision(), known, "the barrier must not hide a loss");
        assert_eq!(exchange.command(at(0), known), read);
    }
    assert_eq!(exchange.handle_response(at(0), etcd.txn(&read)), Ok(NextAction::Done(())));
}

#[test]
fn an_old_revision_that_the_raft_log_confirms_means_a_restored_etcd() {
    let (mut etcd, mut exchange) = exchange();
    let known = Revision(etcd.revision().0 + 1);
    let read = exchange.command(at(0), known);
    assert_eq!(exchange.handle_response(at(0), etcd.txn(&read)), Ok(NextAction::Ask));
    let barrier = exchange.command(at(0), known);
    exchange.handle_response(at(0), Err(error(14, "unavailable"))).unwrap();
    assert_eq!(exchange.command(at(0), known), barrier, "an error confirms nothing");
    assert_eq!(exchange.handle_response(at(0), etcd.txn(&barrier)), Err(MachineError::REVISION_DECREASED));
}

#[test]
fn a_write_that_reuses_a_known_revision_means_a_restored_etcd() {
    let (mut etcd, hold, log) = owned_partition();
    let mut exchange = Driver::new(log.append(hold, batch(1, &["ma=1"]), 4096).unwrap(), PATIENCE);
    let write = exchange.command(at(0), Revision(etcd.revision().0 + 1));
    assert_eq!(exchange.handle_response(at(0), etcd.txn(&write)), Err(MachineError::REVISION_DECREASED));
}
