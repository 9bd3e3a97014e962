//! Tests the migration between a single store and the partitions of a cluster. A `StorePart` holds the records of
//! either one: `split` divides it by client, and `join` merges several.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory. A
//! client is a named writer, like Kafka's transactional id. `open("a", 1)` creates client `a` at epoch 1, and
//! `begin("a", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable. `call_read_only`
//! asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `preserved` means that the
//! transaction has finished, and only its outcome is retained.

use ratified_core::{Limits, Record, StorePart};
use ratified_protocol::Outcome;
use serde_json::{Value, json};

use crate::support::{Driver, ack, begin, commit, disk_of, epoch, get, lookup, open, prepare, resolve, retire};

/// Gives each client four transactions: 1 COMMITTED, 2 ABORTED by an operator, 3 PREPARED, and 4 COMMITTING until `p`
/// acknowledges. Every begin and every decision has a different time.
fn with_clients(clients: &[&str]) -> Driver {
    let mut driver = Driver::new(Limits::default());
    for name in clients {
        driver.call(open(name, 1));
        for n in [1, 2, 3, 4] {
            driver.advance_time(10);
            let participants = if n == 4 { json!(["p"]) } else { json!([]) };
            driver.call(begin(name, n, &json!({"epoch": 1, "participants": participants})));
        }
        driver.call(prepare(name, 3, &epoch(1)));
        for request in [commit(name, 1, &epoch(1)), resolve(name, 2, "ABORT"), commit(name, 4, &epoch(1))] {
            driver.advance_time(10);
            assert!(driver.call(request).status < 300);
        }
    }
    driver
}

/// Returns for how many more milliseconds the outcome of the client's transaction 1 is guaranteed to be retained.
fn remaining_retention(driver: &mut Driver, client: &str) -> Value {
    driver.call_read_only(lookup(client, 1)).field("keptForMs")
}

#[test]
fn join_keeps_each_parts_transactions_outcome_ages_and_retired_participants() {
    let mut young = with_clients(&["a"]);
    let mut old = with_clients(&["b"]);
    // Each part has its own uptime. Let the two differ by an hour.
    old.advance_time(3_600_000);
    // An operator's `retire` declares a participant gone, so that no transaction waits for it or can add it.
    old.call(retire("gone"));
    young.call(open("c", 2));
    let before = (remaining_retention(&mut young, "a"), remaining_retention(&mut old, "b"));
    let mut driver =
        Driver::from_store(Limits::default(), StorePart::join(vec![young.export_store(), old.export_store()]));
    assert_eq!((remaining_retention(&mut driver, "a"), remaining_retention(&mut driver, "b")), before);
    for name in ["a", "b"] {
        assert_eq!(driver.call_read_only(get(name, 1)).summary(), "200 COMMITTED CLIENT preserved");
        assert_eq!(driver.call_read_only(get(name, 2)).summary(), "200 ABORTED OPERATOR preserved");
        assert_eq!(driver.call_read_only(get(name, 3)).summary(), "200 PREPARED");
        assert_eq!(driver.call(ack(name, 4, "p", Outcome::Committed)).status, 200);
        assert_eq!(driver.call_read_only(get(name, 4)).summary(), "200 COMMITTED CLIENT preserved");
    }
    let rejection = driver.call_read_only(begin("a", 9, &json!({"epoch": 1, "participants": ["gone"]})));
    assert_eq!(
        rejection.summary(),
        "409 PARTICIPANT_RETIRED",
        "a participant that one part retired is retired in the joined store"
    );
}

#[test]
fn split_followed_by_join_returns_the_original_store() {
    let mut driver = with_clients(&["a", "b", "c", "d"]);
    driver.call(retire("gone"));
    // A join renumbers the records. Join once beforehand, so that both sides of the comparison have the same numbers.
    let whole = StorePart::join(vec![driver.export_store(), StorePart::default()]);
    // Partition by the first byte of the name: `c` (99) goes to part 0, `a` (97) and `d` (100) to part 1, and `b` (98)
    // to part 2.
    let parts = whole.clone().split(3, |client| usize::from(client.as_str().as_bytes()[0]) % 3);
    for part in &parts {
        // Each part must be a valid store by itself. Recovery would reject inconsistent records.
        Driver::from_store(Limits::default(), part.clone());
    }
    let count_clients =
        |part: &StorePart| part.records.iter().filter(|record| matches!(record, Record::Client(..))).count();
    assert_eq!(parts.iter().map(count_clients).collect::<Vec<_>>(), [1, 2, 1]);
    let joined = StorePart::join(parts);
    assert_eq!((joined.uptime, disk_of(joined.records)), (whole.uptime, disk_of(whole.records)));
}
