//! The client for etcd's JSON gateway, against a real etcd: transactions, leases, failover, authentication, quota and
//! TLS.

use std::time::Duration;

use ratified_cluster::{
    etcd::{Compare, ErrorClass, EtcdError, KeyRange, Op, OpResult, Revision, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::ProbeCompares,
    schema::Keys,
};
use ratified_coordinator::spi::store::etcd::{Gateway, GatewayOptions, Login, TlsFiles};
use ratified_servers::Etcd;

const TIMEOUT: Duration = Duration::from_secs(60);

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

/// Returns an unconditional transaction with one operation.
fn single_op(op: Op) -> Txn {
    Txn { then: vec![op], ..Txn::default() }
}

/// Returns the gRPC status code of an error response.
fn grpc_code(error: &EtcdError) -> u32 {
    match error {
        EtcdError::Error { code, .. } => *code,
        EtcdError::NoResponse(cause) => panic!("{cause}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_compare_write_and_read_and_errors_are_classified() {
    let etcd = Etcd::start(1);
    let gateway = gateway(&etcd);
    gateway.check_versions().await.unwrap();
    gateway.drive(ProbeCompares("x".parse::<Keys>().unwrap()), TIMEOUT).await.unwrap();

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
    assert!(gateway.txn(&single_op(Op::get("a".into()))).await.unwrap().key_values(0).is_empty());
    let historical =
        gateway.txn(&single_op(Op::Range { keys: all.clone(), limit: 0, at: Some(first.revision) })).await.unwrap();
    assert_eq!(historical.key_values(0).len(), 2, "the old revision must still have both keys");

    gateway.compact(gateway.highest_revision()).await.unwrap();
    let read_at = |revision| single_op(Op::Range { keys: all.clone(), limit: 0, at: Some(Revision(revision)) });
    assert_eq!(gateway.txn(&read_at(1)).await.unwrap_err().classify(), ErrorClass::Compacted);
    assert_eq!(gateway.txn(&read_at(1000)).await.unwrap_err().classify(), ErrorClass::Restored);
    let large = Txn { then: vec![Op::put("a".into(), vec![0; 1_600_000].into())], ..Txn::default() };
    assert!(matches!(gateway.drive(SingleTxn(large), TIMEOUT).await, Err(MachineError::Rejected(_))));
    assert!(gateway.db_size().await.unwrap().in_use > 0);
}

/// Wraps one transaction as a [`Machine`], so that `Gateway::drive` retries it.
struct SingleTxn(Txn);

impl Machine for SingleTxn {
    type Done = TxnResponse;

    fn command(&self) -> Txn {
        self.0.clone()
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<TxnResponse>, MachineError> {
        Ok(Progress::Done(response))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_lease_deletes_its_keys() {
    let etcd = Etcd::start(1);
    let gateway = gateway(&etcd);
    let lease = gateway.grant_lease(Duration::from_secs(600)).await.unwrap();
    let member = Op::Put { key: "m".into(), value: "v".into(), lease: Some(lease) };
    gateway.txn(&single_op(member.clone())).await.unwrap();
    assert!(gateway.renew_lease(lease).await.unwrap());
    gateway.revoke_lease(lease).await.unwrap();
    assert!(gateway.txn(&single_op(Op::get("m".into()))).await.unwrap().key_values(0).is_empty());
    assert!(!gateway.renew_lease(lease).await.unwrap(), "the lease was revoked");
    assert_eq!(gateway.txn(&single_op(member)).await.unwrap_err().classify(), ErrorClass::Rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_or_unresponsive_member_is_skipped() {
    let mut etcd = Etcd::start(3);
    let mut options = options(&etcd.endpoints());
    options.request_timeout = Duration::from_secs(1);
    let gateway = Gateway::new(options).unwrap();
    etcd.kill(0);
    gateway.drive(SingleTxn(put("a", "1")), TIMEOUT).await.unwrap();
    etcd.start_again(0);
    etcd.pause(1);
    gateway.drive(SingleTxn(put("a", "2")), TIMEOUT).await.unwrap();
    etcd.resume(1);
    assert_eq!(etcd.ctl(&["get", "a", "--print-value-only"]), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_logs_in_again_when_its_token_is_invalidated() {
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
    gateway.drive(SingleTxn(put("ours/a", "1")), TIMEOUT).await.unwrap();
    let denied = gateway.drive(SingleTxn(put("theirs/a", "1")), TIMEOUT).await;
    assert_eq!(denied, Err(MachineError::Rejected("error 7: etcdserver: permission denied".to_owned())));
    // Turning authentication off and on invalidates every token, as expiry would.
    let invalidate = || {
        etcd.ctl(&["--user=root:secret", "auth", "disable"]);
        etcd.ctl(&["auth", "enable"]);
    };
    invalidate();
    gateway.txn(&put("ours/a", "2")).await.unwrap();
    invalidate();
    let lease = gateway.grant_lease(TIMEOUT).await.unwrap();
    invalidate();
    assert!(gateway.renew_lease(lease).await.unwrap());
    gateway.revoke_lease(lease).await.unwrap();
}

/// etcd applies this write but returns an error, so the caller must assume that it may have taken effect.
#[tokio::test(flavor = "multi_thread")]
async fn write_that_exceeds_the_quota_has_an_unknown_result() {
    let etcd = Etcd::start_with(1, &["--quota-backend-bytes=1048576"]);
    let gateway = gateway(&etcd);
    let large = Txn { then: vec![Op::put("a".into(), vec![0; 600_000].into())], ..Txn::default() };
    let full = loop {
        match gateway.txn(&large).await {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    // Code 8 is `RESOURCE_EXHAUSTED`.
    assert_eq!((grpc_code(&full), full.classify()), (8, ErrorClass::Retry));
    // From then on etcd rejects writes, but still serves reads.
    assert_eq!(grpc_code(&gateway.txn(&put("b", "1")).await.unwrap_err()), 8);
    gateway.txn(&single_op(Op::get("b".into()))).await.unwrap();
    gateway.compact(gateway.highest_revision()).await.unwrap();
    etcd.ctl(&["defrag"]);
    etcd.ctl(&["alarm", "disarm"]);
    gateway.drive(SingleTxn(put("b", "1")), TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_to_etcd_requires_a_trusted_certificate() {
    let etcd = Etcd::start_with_tls(1);
    let put_trusting = async |ca: Option<std::path::PathBuf>| {
        let mut options = options(&etcd.endpoints());
        options.tls.ca = ca;
        Gateway::new(options).unwrap().txn(&put("a", "1")).await
    };
    put_trusting(Some(etcd.certificate())).await.unwrap();
    let other_etcd = Etcd::start_with_tls(1);
    let error = put_trusting(Some(other_etcd.certificate())).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}
