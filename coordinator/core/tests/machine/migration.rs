//! A store that is cut into parts, and one that is made of several.

use ratified_core::{Limits, Record, StorePart};
use ratified_protocol::Outcome;
use serde_json::{Value, json};

use crate::support::{Driver, ack, begin, commit, disk_of, epoch, get, lookup, open, prepare, resolve, retire};

/// Each of these clients with a transaction that is committed, one that is aborted by an operator, one that is prepared, and one
/// that waits for `p`; all at times of their own.
fn used(clients: &[&str]) -> Driver {
    let mut d = Driver::new(Limits::default());
    for name in clients {
        d.call(open(name, 1));
        for n in [1, 2, 3, 4] {
            d.advance_time(10);
            let participants = if n == 4 { json!(["p"]) } else { json!([]) };
            d.call(begin(name, n, &json!({"epoch": 1, "participants": participants})));
        }
        d.call(prepare(name, 3, &epoch(1)));
        for call in [commit(name, 1, &epoch(1)), resolve(name, 2, "ABORT"), commit(name, 4, &epoch(1))] {
            d.advance_time(10);
            assert!(d.call(call).status < 300);
        }
    }
    d
}

fn kept_for(d: &mut Driver, client: &str) -> Value {
    d.call_read_only(lookup(client, 1)).field("keptForMs")
}

#[test]
fn parts_that_become_one_store_keep_what_they_have_told_its_age_and_its_order() {
    let (mut young, mut old) = (used(&["a"]), used(&["b"]));
    old.advance_time(3_600_000);
    old.call(retire("gone"));
    young.call(open("c", 2));
    let before = (kept_for(&mut young, "a"), kept_for(&mut old, "b"));
    let mut d = Driver::from_store(Limits::default(), StorePart::join(vec![young.export_store(), old.export_store()]));
    assert_eq!((kept_for(&mut d, "a"), kept_for(&mut d, "b")), before);
    for name in ["a", "b"] {
        assert_eq!(d.call_read_only(get(name, 1)).summary(), "200 COMMITTED CLIENT preserved");
        assert_eq!(d.call_read_only(get(name, 2)).summary(), "200 ABORTED OPERATOR preserved");
        assert_eq!(d.call_read_only(get(name, 3)).summary(), "200 PREPARED");
        assert_eq!(d.call(ack(name, 4, "p", Outcome::Committed)).status, 200);
        assert_eq!(d.call_read_only(get(name, 4)).summary(), "200 COMMITTED CLIENT preserved");
    }
    let refused = d.call_read_only(begin("a", 9, &json!({"epoch": 1, "participants": ["gone"]})));
    assert_eq!(refused.summary(), "409 PARTICIPANT_RETIRED", "one part knew it");
}

#[test]
fn a_store_that_is_cut_and_made_whole_again_is_what_it_was() {
    let mut d = used(&["a", "b", "c", "d"]);
    d.call(retire("gone"));
    // With the numbers that it has when it is made of parts.
    let whole = StorePart::join(vec![d.export_store(), StorePart::default()]);
    let parts = whole.clone().split(3, |client| usize::from(client.as_str().as_bytes()[0]) % 3);
    for part in &parts {
        // It is a store by itself: a load refuses what does not belong together.
        Driver::from_store(Limits::default(), part.clone());
    }
    let clients = |part: &StorePart| part.records.iter().filter(|r| matches!(r, Record::Client(..))).count();
    assert_eq!(parts.iter().map(clients).collect::<Vec<_>>(), [1, 2, 1]);
    let joined = StorePart::join(parts);
    assert_eq!((joined.uptime, disk_of(joined.records)), (whole.uptime, disk_of(whole.records)));
}
