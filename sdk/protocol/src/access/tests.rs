use std::ops::Bound::{Excluded, Included, Unbounded};

use serde_json::json;

use super::*;
use crate::IdError;

fn set(patterns: &[&str]) -> NameSet {
    patterns.iter().map(|pattern| pattern.parse().unwrap()).collect()
}

fn rights(grants: serde_json::Value) -> Permissions {
    serde_json::from_value::<Grants>(grants).unwrap().into()
}

fn client(name: &str) -> ClientName {
    name.parse().unwrap()
}

fn participant(name: &str) -> ParticipantName {
    name.parse().unwrap()
}

#[test]
fn a_pattern_is_a_name_a_prefix_with_a_separator_or_all() {
    for text in ["orders", "orders.*", "a_*", "a:*", "a@*", "a~*", "a-*", "*", "orders.7"] {
        assert_eq!(text.parse::<NamePattern>().map(|p| p.to_string()), Ok(text.to_owned()));
    }
    for text in ["orders*", "", "**", ".*", "a*b", "*.a", "a/*", "a .*", "orders.**", "-*"] {
        assert_eq!(text.parse::<NamePattern>(), Err(IdError::NamePattern), "{text:?}");
    }
}

#[test]
fn a_prefix_takes_nobody_elses_names() {
    let orders = set(&["orders.*"]);
    for (name, is_covered) in
        [("orders.7", true), ("orders.", true), ("orders", false), ("orders2", false), ("o", false)]
    {
        assert_eq!(orders.covers(name), is_covered, "{name}");
    }
    assert!(!set(&["orders"]).covers("orders.7") && set(&["orders"]).covers("orders"));
    assert!(NameSet::all().covers("anything") && !NameSet::default().covers("anything"));
}

#[test]
fn patterns_of_a_set_are_sorted_and_none_lies_within_another() {
    for (given, kept) in [
        (&["b", "a.x", "a.*", "a.x.*", "a-", "b", "a."][..], &["a-", "a.*", "b"][..]),
        (&["z.*", "*", "a"], &["*"]),
        (&["a.b.*", "a.b", "a.b-c"], &["a.b", "a.b-c", "a.b.*"]),
    ] {
        assert_eq!(set(given).patterns().iter().map(NamePattern::to_string).collect::<Vec<_>>(), kept);
    }
}

#[test]
fn every_name_of_a_set_is_found_by_walking_its_ranges() {
    let names = ["a", "a-1", "a.", "a.1", "a.9", "a0", "b", "b.1", "c.1", "c.1.1", "d"];
    for patterns in [&["a.*", "b", "c.1"][..], &["*"], &[], &["a", "a.9", "c.*"], &["d"], &["0", "z"]] {
        let (set, mut found, mut from) = (set(patterns), Vec::new(), Unbounded);
        while let Some(place) = set.seek(from) {
            let next = names.iter().copied().find(|name| match place {
                Unbounded => true,
                Included(place) => *name >= place,
                Excluded(place) => *name > place,
            });
            let Some(next) = next else { break };
            if set.covers(next) {
                found.push(next);
                from = Excluded(next);
            } else {
                assert_ne!(place, Included(next), "it must get on");
                from = Included(next);
            }
        }
        let expected: Vec<_> = names.iter().copied().filter(|name| set.covers(name)).collect();
        assert_eq!(found, expected, "{patterns:?}");
    }
}

#[test]
fn a_prefix_that_is_asked_for_is_covered_whole_or_not() {
    let orders = set(&["orders.*", "x"]);
    for (prefix, is_covered) in [("orders.", true), ("orders.1", true), ("orders", false), ("", false), ("x", false)] {
        assert_eq!(orders.covers_prefix(prefix), is_covered, "{prefix:?}");
    }
    assert!(NameSet::all().covers_prefix(""));
}

#[test]
fn each_right_allows_what_the_table_says_and_no_more() {
    let (own, other) = (client("orders.1"), client("orders2"));
    let (itself, shard, stranger) = (participant("orders.1"), participant("shard.1"), participant("elsewhere"));
    let acts = [
        ("read", RequestedAccess::Read(&own)),
        ("write", RequestedAccess::Write(&own)),
        ("enlist itself", RequestedAccess::Enlist(&own, &itself)),
        ("enlist", RequestedAccess::Enlist(&own, &shard)),
        ("apply itself", RequestedAccess::Apply(&itself)),
        ("apply", RequestedAccess::Apply(&shard)),
        ("decisions itself", RequestedAccess::Decisions(&itself)),
        ("decisions", RequestedAccess::Decisions(&shard)),
        ("operate", RequestedAccess::OperateClient(&own)),
        ("retire", RequestedAccess::OperateParticipant(&shard)),
        ("metrics", RequestedAccess::Metrics),
        ("admin", RequestedAccess::Admin),
    ];
    let names = json!(["orders.*", "shard.*"]);
    for (granted, allowed) in [
        (json!({}), &["enlist itself"][..]),
        (json!({"read": names}), &["read", "enlist itself"]),
        (json!({"write": ["orders.*"]}), &["read", "write", "enlist itself", "apply itself", "decisions itself"]),
        (json!({"enlist": names}), &["enlist itself", "enlist"]),
        (json!({"apply": ["shard.*"]}), &["enlist itself", "apply", "decisions"]),
        (json!({"operate": names}), &["read", "enlist itself", "decisions itself", "decisions", "operate", "retire"]),
        (json!({"metrics": true}), &["enlist itself", "metrics"]),
        (json!({"admin": true}), &["enlist itself", "admin"]),
    ] {
        let rights = rights(granted.clone());
        let found: Vec<_> = acts.iter().filter(|(_, act)| rights.check(*act).is_ok()).map(|(name, _)| *name).collect();
        assert_eq!(found, allowed, "{granted}");
        for act in [
            RequestedAccess::Read(&other),
            RequestedAccess::Write(&other),
            RequestedAccess::Apply(&stranger),
            RequestedAccess::OperateClient(&other),
        ] {
            assert!(rights.check(act).is_err(), "{granted} {act:?}");
        }
    }
    let everything = Permissions::from(Grants::all());
    assert!(acts.iter().all(|(_, act)| everything.check(*act).is_ok()));
}

#[test]
fn what_is_missing_is_named() {
    let nothing = Permissions::from(Grants::default());
    let missing = nothing.check(RequestedAccess::Write(&client("orders.7"))).unwrap_err();
    assert_eq!(missing.to_string(), "write orders.7");
    assert_eq!(nothing.check(RequestedAccess::Metrics).unwrap_err().to_string(), "metrics");
    assert_eq!(Problem::from(missing).code, Code::Forbidden);
}

#[test]
fn each_item_of_a_batch_is_judged_by_what_it_does() {
    let (own, other) = (client("orders.1"), client("bills.1"));
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
    let rights =
        rights(json!({"write": ["orders.*"], "apply": ["shard.1"], "enlist": ["shard.2"], "read": ["bills.*"]}));
    for (whose, item, missing) in [
        (&own, json!({"op": "begin"}), None),
        (&own, json!({"op": "begin", "participants": ["orders.1", "shard.2"]}), None),
        (&own, json!({"op": "begin", "participants": ["orders.1", "shard.1"]}), Some("enlist shard.1")),
        (&other, json!({"op": "begin"}), Some("write bills.1")),
        (&own, json!({"op": "prepare", "checkBack": {"group": "shard.2"}}), None),
        (&own, json!({"op": "prepare", "checkBack": {"group": "orders.1"}}), None),
        (&own, json!({"op": "prepare", "checkBack": {"group": "shard.1"}}), Some("enlist shard.1")),
        (&other, json!({"op": "prepare"}), Some("write bills.1")),
        (&other, json!({"op": "commit"}), Some("write bills.1")),
        (&other, json!({"op": "abort"}), Some("write bills.1")),
        (&other, json!({"op": "get"}), None),
        (&client("x"), json!({"op": "get"}), Some("read x")),
        (&other, json!({"op": "ack", "participant": "shard.1", "outcome": "COMMITTED"}), None),
        (&own, json!({"op": "ack", "participant": "orders.1", "outcome": "COMMITTED"}), None),
        (&own, json!({"op": "ack", "participant": "shard.2", "outcome": "COMMITTED"}), Some("apply shard.2")),
    ] {
        let mut whole = item.clone();
        whole["txnId"] = id.into();
        let judged = rights.check_item(whose, &BatchItem::parse(whole).unwrap());
        assert_eq!(judged.err().map(|m| m.to_string()).as_deref(), missing, "{whose} {item}");
    }
}

#[test]
fn a_token_is_known_by_its_form_and_a_cut_or_mistyped_one_is_not() {
    let token = encode_token(&[7; 32]);
    assert_eq!(token, "rtf1_BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwej2CTL");
    assert_eq!(check_token(&token), Ok(()));
    let (cut, longer) = (&token[..token.len() - 1], format!("{token}A"));
    let (mistyped, other) = (token.replacen('B', "C", 1), token.replace("rtf1_", "rtf2_"));
    for wrong in [cut, &longer, &mistyped, &other, "", "rtf1_", " ", "password"] {
        assert_eq!(check_token(wrong), Err(IdError::Token), "{wrong}");
        assert!(!IdError::Token.to_string().contains("Bw"));
    }
}

#[test]
fn tokens_are_hidden_wherever_they_stand() {
    let token = encode_token(&[9; 32]);
    let text = format!("sha256 = \"{token}\", or {token}");
    assert_eq!(hide_tokens(&text), "sha256 = \"rtf1_...\", or rtf1_...");
    assert_eq!(hide_tokens("nothing here"), "nothing here");
}

#[test]
fn who_am_i_tells_the_rights_as_they_were_granted() {
    let grants = serde_json::from_value(json!({"write": ["orders.*"]})).unwrap();
    let answer = WhoAmIAnswer::new(Some("orders-job".parse().unwrap()), None, grants);
    let expected = json!({"name": "orders-job", "expires": null, "read": [], "write": ["orders.*"], "enlist": [],
        "apply": [], "operate": [], "metrics": false, "admin": false});
    assert_eq!(serde_json::to_value(&answer).unwrap(), expected);
    assert_eq!(serde_json::from_value::<WhoAmIAnswer>(expected).unwrap(), answer);
}
