//! Checks the faults and operator actions of the test etcd cluster.

use ratified_servers::{Etcd, process::wait_for};

#[test]
fn cluster_survives_losing_its_leader_and_a_disk_and_restores_a_snapshot() {
    let mut etcd = Etcd::start(3);
    etcd.ctl(&["put", "key", "old"]);
    let snapshot = etcd.snapshot();
    etcd.ctl(&["put", "key", "new"]);

    let leader = wait_for("a leader", || etcd.leader());
    etcd.kill(leader);
    let next = wait_for("another leader", || etcd.leader());
    assert_ne!(next, leader);
    etcd.replace_disk(leader);
    etcd.pause(next);
    wait_for("a third leader", || etcd.leader().filter(|third| *third != next));
    etcd.resume(next);
    assert_eq!(etcd.try_ctl_at(&[leader], &["get", "key", "--print-value-only"]).unwrap(), "new");

    etcd.restore(&snapshot);
    assert_eq!(etcd.ctl(&["get", "key", "--print-value-only"]), "old");
}

#[test]
fn full_cluster_rejects_writes_until_space_is_freed() {
    let etcd = Etcd::start_with(1, &["--quota-backend-bytes=4194304"]);
    etcd.ctl(&["put", "key", "old"]);
    etcd.fill();
    let error = etcd.try_ctl(&["put", "key", "new"]).unwrap_err();
    assert!(error.contains("database space exceeded"), "{error}");
    etcd.free_space();
    etcd.ctl(&["put", "key", "new"]);
    assert_eq!(etcd.ctl(&["get", "", "--prefix", "--print-value-only"]), "new");
}

#[test]
fn new_member_of_a_once_full_cluster_leaves_no_quota_alarm() {
    let mut etcd = Etcd::start_with(3, &["--quota-backend-bytes=4194304"]);
    etcd.fill();
    etcd.free_space();
    etcd.kill(2);
    etcd.replace_disk(2);
    etcd.ctl(&["put", "key", "new"]);
    assert_eq!(etcd.ctl(&["alarm", "list"]), "");
}
