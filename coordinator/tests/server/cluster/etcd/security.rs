//! Connecting to a secured etcd: rotating passwords and certificates, and error messages that name a setup mistake.

use std::fs;

use ratified_servers::{Authority, Cutter, Etcd, authority::Identity, launcher::Signal};
use tempfile::tempdir;

use super::{start, until};

/// Returns the settings for the certificate file and the key file.
fn certificate_settings(identity: &Identity) -> [String; 2] {
    [format!("etcd_cert_file={}", identity.certificate.display()), format!("etcd_key_file={}", identity.key.display())]
}

#[test]
fn standby_takes_over_after_an_outage_invalidated_its_token_and_lease() {
    let dir = tempdir().unwrap();
    let mut etcd = Etcd::start(1);
    etcd.enable_auth();
    let owner = start(&dir, 0, &etcd, &[]);
    owner.commit_retrying(1);
    let standby = start(&dir, 1, &etcd, &[]);
    standby.await_metric("ratified_etcd_up 1");
    etcd.kill(0);
    standby.await_metric("ratified_etcd_up 0");
    drop(owner);
    etcd.start_again(0);
    standby.commit_retrying(2);
    assert_eq!(standby.state(1), "COMMITTED");
}

#[test]
fn a_rotated_password_is_reported_until_the_file_is_updated() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start_secured(1, &Authority::new("ca"));
    let file = dir.path().join("password");
    fs::write(&file, "ratified-password").unwrap();
    let node = start(&dir, 0, &etcd, &["etcd_password_file=password"]);
    node.commit_retrying(1);
    etcd.ctl(&["user", "delete", "ratified"]);
    etcd.ctl(&["user", "add", "ratified:rotated-secret"]);
    etcd.ctl(&["user", "grant-role", "ratified", "ratified"]);
    node.await_metric("ratified_etcd_up 0");
    node.await_warning("check etcd_user and etcd_password_file");
    fs::write(&file, "rotated-secret\n").unwrap();
    node.commit_retrying(2);
    assert!(!node.log().contains("rotated-secret") && !node.log().contains("ratified-password"));
}

#[test]
fn a_client_certificate_is_reloaded_and_a_mismatched_pair_is_not() {
    let dir = tempdir().unwrap();
    let authority = Authority::new("ca");
    let etcd = Etcd::start_secured(1, &authority);
    let identity = authority.issue_without_common_name(dir.path(), "client");
    let [certificate, key] = certificate_settings(&identity);
    let network = Cutter::start(etcd.address(0));
    let node = start(&dir, 0, &etcd, &[&certificate, &key, &format!("etcd_endpoints=https://{}", network.address())]);
    node.commit_retrying(1);

    // The new key does not match the certificate. The reload fails, and new connections use the previous pair.
    fs::copy(authority.issue_without_common_name(dir.path(), "other").key, &identity.key).unwrap();
    node.signal(Signal::HUP);
    node.await_metric("ratified_reload_success 0");
    network.cut();
    node.commit_retrying(2);

    // Overwrite both files, first with a pair that etcd does not trust, and then with a valid one.
    Authority::new("untrusted").issue_without_common_name(dir.path(), "client");
    node.signal(Signal::HUP);
    node.await_warning("client certificate that etcd trusts");
    authority.issue_without_common_name(dir.path(), "client");
    node.signal(Signal::HUP);
    node.commit_retrying(3);
    node.await_metric("ratified_reload_success 1");
}

#[test]
fn a_setup_error_stops_the_start_and_names_its_cause() {
    let dir = tempdir().unwrap();
    let authority = Authority::new("ca");
    let secured = Etcd::start_secured(1, &authority);
    let plain = Etcd::start_with(1, &["--enable-grpc-gateway=false"]);
    let [certificate, key] = certificate_settings(&authority.issue(dir.path(), "ratified", &[]));
    Authority::new("other").write(&dir.path().join("other.pem"));
    fs::write(dir.path().join("wrong"), "wrong").unwrap();
    let cases: [(&Etcd, &[&str], &str); 8] = [
        (&secured, &[&certificate, &key], "without a CommonName"),
        (&secured, &["etcd_cert_file=", "etcd_key_file="], "set etcd_cert_file and etcd_key_file"),
        (&secured, &["etcd_ca_file=other.pem"], "UnknownIssuer"),
        (&secured, &["etcd_password_file=wrong"], "invalid user ID or password"),
        (&secured, &["etcd_password_file=missing"], "cannot read etcd_password_file missing"),
        (&secured, &["etcd_user=", "etcd_password_file="], "set etcd_user"),
        (&secured, &["etcd_prefix=other"], "readwrite permission on the prefix other/"),
        (&plain, &[], "--enable-grpc-gateway=true"),
    ];
    for (index, (etcd, overrides, cause)) in cases.into_iter().enumerate() {
        start(&dir, index, etcd, overrides).assert_exits(1, cause);
    }
}

#[test]
fn settings_without_effect_are_logged() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    start(&dir, 0, &etcd, &["store=embedded", "data_dir=data"]).await_log("ignoring etcd_endpoints, partitions");
    Authority::new("ca").write(&dir.path().join("ca.pem"));
    fs::write(dir.path().join("password"), "unused").unwrap();
    let node = start(&dir, 1, &etcd, &["etcd_ca_file=ca.pem", "etcd_user=ratified", "etcd_password_file=password"]);
    node.await_log("ignoring etcd_ca_file: ");
    node.await_log("etcd_user is ignored");
    node.commit_retrying(1);
}

#[test]
fn a_peer_that_cannot_be_reached_is_reported_with_the_cause() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    Authority::new("ca").issue(dir.path(), "owner", &["127.0.0.1"]);
    let _owner = start(&dir, 0, &etcd, &["tls_certificate=owner.pem", "tls_key=owner.key", "lease_ttl_seconds=60"]);
    until("a claim", || !etcd.ctl(&["get", "ratified/claims/", "--prefix", "--keys-only"]).is_empty());
    let node = start(&dir, 1, &etcd, &[]);
    node.await_warning("UnknownIssuer");
    node.await_log("for a private CA set peers");
}
