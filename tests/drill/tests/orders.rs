//! Runs two crash tests. Each must pass with the real job, and fail with a planted defect.
//!
//! - The job of `drill-orders` groups purchased items into shopping baskets. It writes to PostgreSQL and to an object
//!   store (SeaweedFS) in one transaction.
//! - The job of `drill-outbox` stores orders in PostgreSQL, and must publish one message for each order.
//!
//! Each program runs its job through the whole input twice (two *passes*), kills it repeatedly, and prints a report.
//! `numbers(report, label)` returns the numbers in the report's row with that label. The last argument of
//! `run_crash_test` is the expected exit code: 0 for a correct output, and 1 for a wrong one.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod common;

use ratified_servers::{program::numbers, tally};

use crate::common::run_crash_test;

const ORDERS: &str = env!("CARGO_BIN_EXE_drill-orders");
const OUTBOX: &str = env!("CARGO_BIN_EXE_drill-outbox");

/// Returns the sums of money in the report's row `name`, as text. The columns are: the expected sum of one pass, the
/// expected sum of both passes, the sum found in PostgreSQL, and the sum found in the object store.
fn amounts<'a>(report: &'a str, name: &str) -> Vec<&'a str> {
    let line = report.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name} in\n{report}"));
    line[name.len()..].split_whitespace().collect()
}

#[test]
fn slow_both_destinations_stay_exact_when_the_servers_are_killed_too() {
    let report =
        run_crash_test(ORDERS, &["--kills", "11", "--seed", "5", "--seaweedfs", "--checkpoint-baskets", "6"], 0);
    assert!(report.contains("exactly once, to the cent; seed 5"), "{report}");
    for name in ["lost", "duplicated", "wrong"] {
        assert_eq!(numbers(&report, name), [0], "{report}");
    }
    // The report names both servers with their versions, which shows that `--seaweedfs` took effect.
    assert!(report.contains("servers: postgres (PostgreSQL) ") && report.contains(", SeaweedFS 4."), "{report}");
    // The first number is the amount in the input, as computed with `awk` from examples/data/transactions.csv. The
    // second is the expected amount after both passes, which is twice that. The others are the amounts found in
    // PostgreSQL and in the object store, which must equal the second. Only PostgreSQL stores baskets.
    assert_eq!(numbers(&report, "baskets"), [202, 404, 404]);
    assert_eq!(numbers(&report, "items"), [2000, 4000, 4000, 4000]);
    assert_eq!(amounts(&report, "sales"), ["5766.73", "11533.46", "11533.46", "11533.46"]);
    assert_eq!(amounts(&report, "discounts of the shop"), ["1095.67", "2191.34", "2191.34", "2191.34"]);
    assert_eq!(amounts(&report, "discounts of coupons"), ["15.05", "30.10", "30.10", "30.10"]);
    assert_eq!(amounts(&report, "matched coupons"), ["1.65", "3.30", "3.30", "3.30"]);
    // The test adds about 200 bad rows to the input, which the job must store in a table of rejects. The columns are
    // the expected count of one pass, that of both passes, and the count found in that table.
    let rejected = numbers(&report, "rejected rows");
    assert!(rejected[0] > 100 && rejected[1] == 2 * rejected[0] && rejected[2] == rejected[1], "{report}");
    for point in [
        // Each label is a step of a commit, and the last number of its row counts the kills there. Each step must get
        // one kill. The "store" is the object store.
        "after begin",
        "prepared in PostgreSQL, not in the store",
        "after pre_commit",
        "decided, before sink.commit",
        "visible in PostgreSQL, not in the store",
        // Both destinations have published, but the job has not acknowledged that to the coordinator.
        "visible, before the ack",
        // The job has yet to remove the transaction from its local list of unfinished ones.
        "acked, before the pending entry is dropped",
    ] {
        assert_eq!(numbers(&report, point).last(), Some(&1), "{point}: {report}");
    }
    // This row counts the kills by victim. The columns are: the job, the coordinator, both, a job with the coordinator
    // inside its process, PostgreSQL (index 4), SeaweedFS (index 5), and the total.
    let kills = numbers(&report, "all");
    assert_eq!(kills.last(), Some(&11), "{report}");
    assert!(kills[4] > 0 && kills[5] > 0, "this seed must kill both servers: {report}");
    // This checks nothing. It adds the random seed to the statistics of the whole test suite.
    tally::seed("drill of orders", 5);
}

#[test]
fn slow_detects_a_sink_that_skips_replayed_commits() {
    // A restarted job replays a commit that was decided but not fully published. The `forgetful` sink then reports
    // success without applying it, so rows are lost. This random seed has two kills that cause such a replay: one right
    // after the decision, and one while the commit is visible only in PostgreSQL.
    let args = ["--kills", "4", "--seed", "165", "--checkpoint-baskets", "8", "--sabotage", "forgetful"];
    let report = run_crash_test(ORDERS, &args, 1);
    assert!(report.contains("NOT exactly once; seed 165"), "{report}");
    assert!(numbers(&report, "lost")[0] > 0, "{report}");
}

#[test]
fn slow_each_order_has_one_message_whichever_process_is_killed() {
    let report = run_crash_test(OUTBOX, &["--kills", "11", "--seed", "8", "--orders", "500"], 0);
    assert!(report.contains("\neach order has its message; seed 8"), "{report}");
    // Two passes of 500 orders.
    assert_eq!((numbers(&report, "orders"), numbers(&report, "messages")), (vec![1000], vec![1000]), "{report}");
    // A "phantom" is a message that matches no order.
    for name in ["lost", "duplicated", "phantom"] {
        assert_eq!(numbers(&report, name), [0], "{report}");
    }
    // The report must have one kill at each of these steps. At `undecided`, the order is committed in PostgreSQL, but
    // its message is not yet committed at the coordinator.
    let undecided = "committed locally, message undecided";
    for point in ["after begin", "prepared", undecided, "decided, before sink.commit", "visible, before the ack"] {
        assert_eq!(numbers(&report, point).last(), Some(&1), "{point}: {report}");
    }
    tally::seed("drill of outbox", 8);
}

#[test]
fn slow_detects_a_check_back_that_treats_a_missing_row_as_an_abort() {
    // If a message stays undecided, the coordinator requests its outcome from the job (a *check-back*), and the job
    // looks for a row in PostgreSQL that the order's transaction inserts. With this planted defect, the job responds
    // with abort if that row is missing, although the transaction may still be running. The order then commits without
    // its message, which the report must count as lost.
    let report = run_crash_test(OUTBOX, &["--kills", "2", "--seed", "8", "--orders", "500", "--abort-from-absence"], 1);
    assert!(report.contains("NOT each order has its message; seed 8"), "{report}");
    assert!(numbers(&report, "lost")[0] > 0, "{report}");
}
