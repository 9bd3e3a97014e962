//! What a real etcd answers to the calls by which the store uses it.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure is the test's answer")]

use std::time::Duration;

use ratified_cluster::{
    Keys,
    etcd::{Compare, ErrorClass, EtcdError, KeyRange, Op, OpResult, Revision, Txn},
    machine::MachineError,
    membership::ProbeCompares,
};
use ratified_coordinator::store::etcd::{Gateway, GatewayOptions, Login, TlsFiles};
use ratified_servers::Etcd;

const PATIENCE: Duration = Duration::from_secs(60);

fn options(endpoints: &str) -> GatewayOptions {
    GatewayOptions {
        endpoints: endpoints.split(',').map(|endpoint| endpoint.parse().unwrap()).collect(),
        request_timeout: Duration::from_secs(5),
        login: None,
        tls: TlsFiles::default(),
    }
}

fn gateway(etcd: &Etcd) -> Gateway {
    Gateway::new(options(&etcd.endpoints())).unwrap()
}

fn put(key: &'static str, value: &'static str) -> Txn {
    Txn { then: vec![Op::put(key.into(), value.into())], ..Txn::default() }
}

fn read(op: Op) -> Txn {
    Txn { then: vec![op], ..Txn::default() }
}

fn code(fault: &EtcdError) -> u32 {
    match fault {
        EtcdError::Error { code, .. } => *code,
        EtcdError::Unanswered(why) => panic!("{why}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_compare_write_and_read_and_errors_say_whether_they_did() {
    let etcd = Etcd::start(1);
    let gateway = gateway(&etcd);
    gateway.check_versions().await.unwrap();
    gateway.drive(ProbeCompares("x".parse::<Keys>().unwrap()), PATIENCE).await.unwrap();

    let all = KeyRange { from: "a".into(), to: Some("b".into()) };
    let create = Txn {
        compares: vec![Compare::Absent("a".into())],
        then: vec![Op::put("a".into(), b"\x00\xff".as_slice().into()), Op::put("aa".into(), "".into())],
        otherwise: vec![Op::Range { keys: all.clone(), limit: 1, at: None }],
    };
    let first = gateway.txn(&create).await.unwrap();
    assert_eq!((first.succeeded, first.results), (true, vec![OpResult::Put, OpResult::Put]));
    let second = gateway.txn(&create).await.unwrap();
    assert!(!second.succeeded && second.has_more(0));
    assert_eq!(second.key_values(0), [("a".into(), b"\x00\xff".as_slice().into())]);
    assert_eq!((second.revision, gateway.highest_revision()), (first.revision, first.revision));
    let replace = Txn {
        compares: vec![Compare::Equals("a".into(), b"\x00\xff".as_slice().into()), Compare::Present("aa".into())],
        then: vec![Op::Delete(all.clone())],
        otherwise: Vec::new(),
    };
    assert!(gateway.txn(&replace).await.unwrap().succeeded);
    assert!(gateway.txn(&read(Op::get("a".into()))).await.unwrap().key_values(0).is_empty());
    let then = gateway.txn(&read(Op::Range { keys: all.clone(), limit: 0, at: Some(first.revision) })).await.unwrap();
    assert_eq!(then.key_values(0).len(), 2, "as it was");

    gateway.compact(gateway.highest_revision()).await.unwrap();
    let at = |revision| read(Op::Range { keys: all.clone(), limit: 0, at: Some(Revision(revision)) });
    assert_eq!(gateway.txn(&at(1)).await.unwrap_err().classify(), ErrorClass::Compacted);
    assert_eq!(gateway.txn(&at(1000)).await.unwrap_err().classify(), ErrorClass::Restored);
    let large = Txn { then: vec![Op::put("a".into(), vec![0; 1_600_000].into())], ..Txn::default() };
    assert!(matches!(gateway.drive(Once(large), PATIENCE).await, Err(MachineError::Refused(_))));
    assert!(gateway.db_size().await.unwrap().in_use > 0);
}

/// A machine of one question.
struct Once(Txn);

impl ratified_cluster::machine::Machine for Once {
    type Done = ratified_cluster::etcd::TxnResponse;

    fn command(&self) -> Txn {
        self.0.clone()
    }

    fn answer(
        &mut self,
        answer: ratified_cluster::etcd::TxnResponse,
    ) -> Result<ratified_cluster::machine::Progress<ratified_cluster::etcd::TxnResponse>, MachineError> {
        Ok(ratified_cluster::machine::Progress::Done(answer))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_takes_its_keys_with_it() {
    let etcd = Etcd::start(1);
    let gateway = gateway(&etcd);
    let lease = gateway.grant_lease(Duration::from_secs(600)).await.unwrap();
    let member = Op::Put { key: "m".into(), value: "v".into(), lease: Some(lease) };
    gateway.txn(&read(member.clone())).await.unwrap();
    assert!(gateway.renew_lease(lease).await.unwrap());
    gateway.revoke_lease(lease).await.unwrap();
    assert!(gateway.txn(&read(Op::get("m".into()))).await.unwrap().key_values(0).is_empty());
    assert!(!gateway.renew_lease(lease).await.unwrap(), "it is gone");
    assert_eq!(gateway.txn(&read(member)).await.unwrap_err().classify(), ErrorClass::Refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_gone_or_silent_is_passed_over() {
    let mut etcd = Etcd::start(3);
    let mut options = options(&etcd.endpoints());
    options.request_timeout = Duration::from_secs(1);
    let gateway = Gateway::new(options).unwrap();
    etcd.kill(0);
    gateway.drive(Once(put("a", "1")), PATIENCE).await.unwrap();
    etcd.start_again(0);
    etcd.pause(1);
    gateway.drive(Once(put("a", "2")), PATIENCE).await.unwrap();
    etcd.resume(1);
    assert_eq!(etcd.ctl(&["get", "a", "--print-value-only"]), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_to_log_in_does_and_again_when_the_token_is_worth_nothing_any_more() {
    let etcd = Etcd::start(1);
    for arguments in [
        ["user", "add", "root:secret"].as_slice(),
        &["user", "grant-role", "root", "root"],
        &["user", "add", "ratified:pass word"],
        &["role", "add", "ratified"],
        &["role", "grant-permission", "ratified", "--prefix=true", "readwrite", "ours/"],
        &["user", "grant-role", "ratified", "ratified"],
        &["auth", "enable"],
    ] {
        etcd.ctl(arguments);
    }
    let dir = tempfile::tempdir().unwrap();
    let password_file = dir.path().join("password");
    std::fs::write(&password_file, "pass word\n").unwrap();
    let mut options = options(&etcd.endpoints());
    options.login = Some(Login { user: "ratified".to_owned(), password_file });
    let gateway = Gateway::new(options).unwrap();
    gateway.drive(Once(put("ours/a", "1")), PATIENCE).await.unwrap();
    let denied = gateway.drive(Once(put("theirs/a", "1")), PATIENCE).await;
    assert_eq!(denied, Err(MachineError::Refused("error 7: etcdserver: permission denied".to_owned())));
    // Whoever has a token has lost it, as at its end.
    let invalidate = || {
        etcd.ctl(&["--user=root:secret", "auth", "disable"]);
        etcd.ctl(&["auth", "enable"]);
    };
    invalidate();
    gateway.txn(&put("ours/a", "2")).await.unwrap();
    invalidate();
    let lease = gateway.grant_lease(PATIENCE).await.unwrap();
    invalidate();
    assert!(gateway.renew_lease(lease).await.unwrap());
    gateway.revoke_lease(lease).await.unwrap();
}

/// etcd applies it and answers with an error: nothing can be said of it but that it may be there.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_write_beyond_the_quota_is_refused_and_may_be_there() {
    let etcd = Etcd::start_with(1, &["--quota-backend-bytes=1048576"]);
    let gateway = gateway(&etcd);
    let large = Txn { then: vec![Op::put("a".into(), vec![0; 600_000].into())], ..Txn::default() };
    let full = loop {
        match gateway.txn(&large).await {
            Ok(_) => {}
            Err(fault) => break fault,
        }
    };
    assert_eq!((code(&full), full.classify()), (8, ErrorClass::Again));
    // Then all that writes is refused, and reads go on.
    assert_eq!(code(&gateway.txn(&put("b", "1")).await.unwrap_err()), 8);
    gateway.txn(&read(Op::get("b".into()))).await.unwrap();
    gateway.compact(gateway.highest_revision()).await.unwrap();
    etcd.ctl(&["defrag"]);
    etcd.ctl(&["alarm", "disarm"]);
    gateway.drive(Once(put("b", "1")), PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_is_asked_over_tls_if_its_certificate_is_trusted() {
    let etcd = Etcd::start_with_tls(1);
    let asked = async |ca: Option<std::path::PathBuf>| {
        let mut options = options(&etcd.endpoints());
        options.tls.ca = ca;
        Gateway::new(options).unwrap().txn(&put("a", "1")).await
    };
    asked(Some(etcd.certificate())).await.unwrap();
    let stranger = Etcd::start_with_tls(1);
    let refused = asked(Some(stranger.certificate())).await.unwrap_err();
    assert!(refused.to_string().contains("certificate"), "{refused}");
}
