//! A clean run calls a program's own code only in the ways in which 0.5.0 did.
#![allow(clippy::unwrap_used, reason = "test program: a failure here is a failed test")]

#[path = "../../programs/fc7afd28/calls/mod.rs"]
mod program;

use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_run_makes_no_kind_of_call_that_fc7afd28_did_not_make() {
    assert_eq!(program::ALLOWED.lines().count(), 24);
    let mut added = Vec::new();
    for line in program::ALLOWED.lines() {
        let (case, allowed) = line.split_once(": ").unwrap();
        let mut kinds = program::kinds(case, Duration::ZERO).await;
        assert!(kinds.contains("Source::read"), "{case} has counted no calls");
        for kind in allowed.split(' ') {
            kinds.remove(kind);
        }
        added.extend(kinds.iter().map(|kind| format!("{case}: {kind}")));
    }
    assert!(added.is_empty(), "0.5.0 did not make these calls: {added:#?}");
}
