//! Tests the limit on the memory of unfinished transactions and payloads (`max_transaction_bytes`).

use serde_json::{Value, json};

use crate::support::{Driver, abort, begin, commit, epoch, open, prepare, register};

const MAX_BYTES: u64 = 1 << 20;

/// Starts with client `c` and a limit of [`MAX_BYTES`].
fn limited() -> Driver {
    let mut driver = Driver::opened();
    driver.machine.set_memory_limit(MAX_BYTES, 0);
    driver
}

/// A body with a payload of 65,535 bytes.
fn large_payload() -> Value {
    json!({"epoch": 1, "payload": "AAAA".repeat(21_845)})
}

/// Prepares transactions with large payloads until `begin` is rejected. Returns their number.
fn fill(driver: &mut Driver, name: &str) -> u64 {
    let mut count = 0;
    loop {
        let begun = driver.call(begin(name, count + 1, &epoch(1)));
        if begun.status != 201 {
            assert_eq!(begun.summary(), "429 OVERLOADED");
            assert!(begun.field("detail").to_string().contains("of 1048576 bytes (max_transaction_bytes)"));
            return count;
        }
        count += 1;
        assert_eq!(driver.call(prepare(name, count, &large_payload())).status, 200);
    }
}

#[test]
fn a_client_gets_half_of_the_memory_that_the_others_leave() {
    let mut driver = limited();
    driver.call(open("d", 1));
    assert_eq!((fill(&mut driver, "c"), fill(&mut driver, "d")), (7, 4));
    assert_eq!(driver.call(abort("c", 1, &epoch(1))).status, 200);
    assert_eq!(driver.call(abort("c", 2, &epoch(1))).status, 200);
    assert_eq!(driver.call(begin("d", 5, &epoch(1))).status, 201);
}

#[test]
fn last_commits_count_and_leave_room_for_the_existing_clients() {
    let mut driver = limited();
    let mut clients = 0;
    while driver.call(open(&format!("job{clients}"), 1)).status == 200 {
        let name = format!("job{clients}");
        assert_eq!(driver.call(begin(&name, 1, &epoch(1))).status, 201);
        assert_eq!(driver.call(commit(&name, 1, &large_payload())).status, 200);
        clients += 1;
    }
    assert_eq!(clients, 13);
    assert_eq!(driver.call(open("new", 1)).summary(), "429 TOO_MANY_CLIENTS");
    // Each commit frees the payload of the previous one, because an outcome keeps none.
    for n in 2..20 {
        assert_eq!(driver.call(begin("job0", n, &epoch(1))).status, 201);
        assert_eq!(driver.call(commit("job0", n, &large_payload())).status, 200);
    }
    assert_eq!(driver.machine.memory_bytes(), 13 * 65_535);
}

#[test]
fn labels_and_participants_count() {
    let mut driver = limited();
    let participants: Vec<_> = (0..100).map(|n| format!("{n:0200}")).collect();
    let body = json!({"epoch": 1, "participants": participants, "labels": {"job": "x".repeat(256)}});
    let begun = (1..20).take_while(|n| driver.call(begin("c", *n, &body)).status == 201).count();
    assert_eq!(begun, 6);
}

#[test]
fn a_store_above_the_limit_loads_and_finishes_its_work() {
    let mut driver = limited();
    assert_eq!(driver.call(begin("c", 100, &epoch(1))).status, 201);
    assert_eq!(fill(&mut driver, "c"), 7);
    let bytes = driver.machine.memory_bytes();
    driver.restart();
    assert_eq!(driver.machine.memory_bytes(), bytes);
    // Other partitions use all of the memory.
    driver.machine.set_memory_limit(MAX_BYTES, MAX_BYTES);
    for request in [
        begin("c", 8, &epoch(1)),
        register("c", 100, "p", &epoch(1)),
        prepare("c", 100, &large_payload()),
        commit("c", 100, &large_payload()),
    ] {
        assert!(driver.call(request).summary().starts_with("429 OVERLOADED"));
    }
    for request in [
        begin("c", 1, &epoch(1)),
        prepare("c", 1, &large_payload()),
        commit("c", 1, &large_payload()),
        commit("c", 2, &json!({})),
        abort("c", 3, &epoch(1)),
        commit("c", 100, &epoch(1)),
        open("c", 2),
    ] {
        assert_eq!(driver.call(request).status, 200);
    }
}
