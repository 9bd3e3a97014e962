//! Tests of name patterns, permission checks and the token format.
//!
//! Permissions are granted on the names of *clients* (named writers) and *participants* (parties, such as sinks, that
//! apply a transaction's outcome). `enlist` allows adding a participant to a transaction. `apply` allows fetching and
//! acknowledging its decisions. `operate` allows operator actions, such as retiring a participant.

use std::ops::Bound::{Excluded, Included, Unbounded};

use serde_json::json;

use super::*;
use crate::IdError;

fn set(patterns: &[&str]) -> NameSet {
    patterns.iter().map(|pattern| pattern.parse().unwrap()).collect()
}

fn permissions(grants: serde_json::Value) -> Permissions {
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
fn prefix_does_not_match_names_that_lack_its_separator() {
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
fn name_set_sorts_its_patterns_and_drops_covered_ones() {
    for (given, kept) in [
        (&["b", "a.x", "a.*", "a.x.*", "a-", "b", "a."][..], &["a-", "a.*", "b"][..]),
        (&["z.*", "*", "a"], &["*"]),
        (&["a.b.*", "a.b", "a.b-c"], &["a.b", "a.b-c", "a.b.*"]),
    ] {
        assert_eq!(set(given).patterns().iter().map(NamePattern::to_string).collect::<Vec<_>>(), kept);
    }
}

#[test]
fn scan_with_seek_finds_every_name_in_the_set() {
    let names = ["a", "a-1", "a.", "a.1", "a.9", "a0", "b", "b.1", "c.1", "c.1.1", "d"];
    for patterns in [&["a.*", "b", "c.1"][..], &["*"], &[], &["a", "a.9", "c.*"], &["d"], &["0", "z"]] {
        let set = set(patterns);
        let mut found = Vec::new();
        // Scan `names` as a listing does: let `seek` skip ahead, take the first name from there on, and repeat.
        let mut from = Unbounded;
        while let Some(position) = set.seek(from) {
            let next = names.iter().copied().find(|name| match position {
                Unbounded => true,
                Included(position) => *name >= position,
                Excluded(position) => *name > position,
            });
            let Some(next) = next else { break };
            if set.covers(next) {
                found.push(next);
                from = Excluded(next);
            } else {
                assert_ne!(position, Included(next), "the scan must advance");
                from = Included(next);
            }
        }
        let expected: Vec<_> = names.iter().copied().filter(|name| set.covers(name)).collect();
        assert_eq!(found, expected, "{patterns:?}");
    }
}

#[test]
fn prefix_is_covered_only_if_all_its_names_are() {
    let orders = set(&["orders.*", "x"]);
    for (prefix, is_covered) in [("orders.", true), ("orders.1", true), ("orders", false), ("", false), ("x", false)] {
        assert_eq!(orders.covers_prefix(prefix), is_covered, "{prefix:?}");
    }
    assert!(NameSet::all().covers_prefix(""));
}

#[test]
fn each_grant_allows_exactly_its_documented_access() {
    let own = client("orders.1");
    let other = client("orders2");
    // In the labels below, "itself" means the client's own sink: the participant with the same name as the client.
    let own_sink = participant("orders.1");
    let shard = participant("shard.1");
    let stranger = participant("elsewhere");
    let accesses = [
        ("read", RequestedAccess::Read(&own)),
        ("write", RequestedAccess::Write(&own)),
        ("enlist itself", RequestedAccess::Enlist(&own, &own_sink)),
        ("enlist", RequestedAccess::Enlist(&own, &shard)),
        ("apply itself", RequestedAccess::Apply(&own_sink)),
        ("apply", RequestedAccess::Apply(&shard)),
        ("decisions itself", RequestedAccess::Decisions(&own_sink)),
        ("decisions", RequestedAccess::Decisions(&shard)),
        ("operate", RequestedAccess::OperateClient(&own)),
        ("retire", RequestedAccess::OperateParticipant(&shard)),
        ("metrics", RequestedAccess::Metrics),
        ("admin", RequestedAccess::Admin),
    ];
    let names = json!(["orders.*", "shard.*"]);
    // Each case has a caller's grants, and the labels of all accesses that they allow.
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
        let permissions = permissions(granted.clone());
        let found: Vec<_> =
            accesses.iter().filter(|(_, access)| permissions.check(*access).is_ok()).map(|(name, _)| *name).collect();
        assert_eq!(found, allowed, "{granted}");
        // No grant reaches names outside its patterns.
        for access in [
            RequestedAccess::Read(&other),
            RequestedAccess::Write(&other),
            RequestedAccess::Apply(&stranger),
            RequestedAccess::OperateClient(&other),
        ] {
            assert!(permissions.check(access).is_err(), "{granted} {access:?}");
        }
    }
    let all_permissions = Permissions::from(Grants::all());
    assert!(accesses.iter().all(|(_, access)| all_permissions.check(*access).is_ok()));
}

#[test]
fn error_names_the_missing_permission() {
    let no_permissions = Permissions::from(Grants::default());
    let missing = no_permissions.check(RequestedAccess::Write(&client("orders.7"))).unwrap_err();
    assert_eq!(missing.to_string(), "write orders.7");
    assert_eq!(no_permissions.check(RequestedAccess::Metrics).unwrap_err().to_string(), "metrics");
    assert_eq!(Problem::from(missing).code, Code::Forbidden);
}

#[test]
fn each_batch_item_needs_the_permission_of_its_operation() {
    let own = client("orders.1");
    let other = client("bills.1");
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
    let permissions =
        permissions(json!({"write": ["orders.*"], "apply": ["shard.1"], "enlist": ["shard.2"], "read": ["bills.*"]}));
    // Each case has a client, an operation, and the permission that it lacks, if any. `checkBack` names the group from
    // which the coordinator requests the outcome. That group needs `enlist`, like a participant.
    for (client_name, item, missing) in [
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
        let mut operation = item.clone();
        operation["txnId"] = id.into();
        let result = permissions.check_item(client_name, &BatchItem::parse(operation).unwrap());
        assert_eq!(result.err().map(|m| m.to_string()).as_deref(), missing, "{client_name} {item}");
    }
}

#[test]
fn truncated_or_mistyped_token_is_rejected() {
    let token = encode_token(&[7; 32]);
    // The prefix, and then the 32 bytes and their CRC-32 in Base64.
    assert_eq!(token, "rtf1_BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwej2CTL");
    assert_eq!(check_token(&token), Ok(()));
    let truncated = &token[..token.len() - 1];
    let longer = format!("{token}A");
    let mistyped = token.replacen('B', "C", 1);
    let other_prefix = token.replace("rtf1_", "rtf2_");
    for invalid in [truncated, &longer, &mistyped, &other_prefix, "", "rtf1_", " ", "password"] {
        assert_eq!(check_token(invalid), Err(IdError::Token), "{invalid}");
        // The error must not quote the token.
        assert!(!IdError::Token.to_string().contains("Bw"));
    }
}

#[test]
fn every_token_in_a_text_is_redacted() {
    let token = encode_token(&[9; 32]);
    let text = format!("sha256 = \"{token}\", or {token}");
    assert_eq!(hide_tokens(&text), "sha256 = \"rtf1_...\", or rtf1_...");
    assert_eq!(hide_tokens("nothing here"), "nothing here");
}

#[test]
fn who_am_i_lists_grants_without_implied_permissions() {
    let grants = serde_json::from_value(json!({"write": ["orders.*"]})).unwrap();
    let response = WhoAmIResponse::new(Some("orders-job".parse().unwrap()), None, grants);
    let expected = json!({"name": "orders-job", "expires": null, "read": [], "write": ["orders.*"], "enlist": [],
        "apply": [], "operate": [], "metrics": false, "admin": false});
    assert_eq!(serde_json::to_value(&response).unwrap(), expected);
    assert_eq!(serde_json::from_value::<WhoAmIResponse>(expected).unwrap(), response);
}
