//! A coordinator must distinguish a stale read, an endpoint of another etcd cluster, and an etcd that was restored from
//! a snapshot. Only the restore halts the cluster.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ratified_servers::Etcd;
use tempfile::tempdir;

use super::{proxy::Proxy, start, until};

fn all_keys(etcd: &Etcd) -> String {
    etcd.ctl(&["get", "", "--prefix", "--keys-only"])
}

#[test]
fn stale_read_does_not_halt_the_cluster() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let is_armed = Arc::new(AtomicBool::new(false));
    let replay_once = is_armed.clone();
    let mut first_responses = HashMap::new();
    let proxy = Proxy::start(&etcd, move |_, body, response| {
        // Replay only the cluster poll, which reads three ranges: metadata, members and claims.
        if body.matches("request_range").count() != 3 || body.contains("request_put") {
            return response;
        }
        let first = first_responses.entry(body.to_owned()).or_insert_with(|| response.clone());
        if replay_once.swap(false, Ordering::SeqCst) { first.clone() } else { response }
    });
    let node = start(&dir, 0, &etcd, &[&proxy.setting(), "etcd_request_timeout_ms=20000"]);
    node.commit_retrying(1);
    is_armed.store(true, Ordering::SeqCst);
    node.await_metric("ratified_etcd_stale_reads_total 1");
    node.commit_retrying(2);
    assert_eq!(start(&dir, 1, &etcd, &[]).state(2), "COMMITTED");
}

#[test]
fn an_endpoint_of_another_cluster_is_skipped_and_gets_no_store() {
    let dir = tempdir().unwrap();
    let mut etcd = Etcd::start(1);
    let foreign = Etcd::start(1);
    let [first, second] = [(); 2].map(|()| Proxy::start(&etcd, |_, _, response| response));
    let endpoints = format!("{},{},{}", first.setting(), second.url, etcd.endpoints());
    let running = start(&dir, 0, &etcd, &[&endpoints]);
    running.commit_retrying(1);
    first.redirect(&foreign);
    running.commit_retrying(2);
    running.await_warning(&format!("{} belongs to another etcd cluster", first.url));
    assert_eq!(start(&dir, 1, &etcd, &[&endpoints]).state(1), "COMMITTED");

    etcd.kill(0);
    let late = start(&dir, 2, &etcd, &[&endpoints]);
    late.await_warning("too few of etcd_endpoints agree");
    etcd.start_again(0);
    assert_eq!(late.state(2), "COMMITTED");
    assert_eq!(all_keys(&foreign), "");

    first.redirect(&etcd);
    running.await_metric("ratified_etcd_problem{kind=\"endpoint\"} 0");
}

#[test]
fn two_empty_clusters_stop_the_first_start() {
    let dir = tempdir().unwrap();
    let one = Etcd::start(1);
    let other = Etcd::start(1);
    let endpoints = format!("etcd_endpoints={},{}", one.endpoints(), other.endpoints());
    start(&dir, 0, &one, &[&endpoints]).assert_exits(1, "etcd_endpoints names different etcd clusters");
    assert_eq!(all_keys(&one) + &all_keys(&other), "");
}

#[test]
fn a_coordinator_that_is_redirected_to_another_store_exits_without_halting_it() {
    let dir = tempdir().unwrap();
    let etcd = Etcd::start(1);
    let other = Etcd::start(1);
    let proxy = Proxy::start(&etcd, |_, _, response| response);
    let node = start(&dir, 0, &etcd, &[&proxy.setting()]);
    let neighbour = start(&dir, 1, &other, &[]);
    until("the other store", || neighbour.served() == 1);
    for number in 0..5 {
        node.commit_retrying(number);
    }
    proxy.redirect(&other);
    node.assert_exits(3, "etcd now holds store");
    start(&dir, 2, &other, &[]).commit_retrying(1);
}

/// The restore also resets the Raft index, so etcd holds requests with the old token instead of rejecting them.
#[test]
fn a_restore_under_a_new_cluster_id_halts_an_authenticated_cluster() {
    let dir = tempdir().unwrap();
    let mut etcd = Etcd::start(1);
    etcd.enable_auth();
    let node = start(&dir, 0, &etcd, &[]);
    node.commit_retrying(0);
    let snapshot = etcd.snapshot();
    for number in 1..5 {
        node.commit_retrying(number);
    }
    etcd.restore_as(&snapshot, "restored");
    node.assert_exits(3, "the cluster is halted");
    start(&dir, 1, &etcd, &[]).assert_exits(1, "ratifyd accept-restore");
}
