//! Tests `TestCoordinator` itself: its fault injection, and the capture of its warnings.

use std::{env, process::Command};

use ratified::testkit::NetworkFault;

use super::*;

#[tokio::test]
#[should_panic(expected = "planned faults did not fire: LoseResponse of Operation(Commit)")]
async fn a_fault_that_never_fired_fails_the_test() {
    let (coordinator, _client) = start().await;
    coordinator.inject_always(Operation::Commit, NetworkFault::LoseResponse);
    coordinator.heal();
}

#[tokio::test]
async fn a_request_that_is_delivered_twice_is_replayed() -> Test {
    let (coordinator, client) = start().await;
    let id = client.begin().await?.prepare("a").await?.id();
    coordinator.inject(Operation::Commit, NetworkFault::DeliverTwice);
    assert!(coordinator.api().commit(client.name(), id, &Default::default(), None).await?.replayed);
    Ok(())
}

#[test]
fn the_test_harness_captures_warnings() {
    for (flag, is_shown) in [("--quiet", false), ("--nocapture", true)] {
        let mut test = Command::new(env::current_exe().unwrap());
        let output = test.args(["a_lost_commit_response", flag]).env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
        assert!(output.status.success());
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("warning:"), is_shown);
    }
}
