//! Recognizes records that were read before, also if their type has gained fields since. No I/O.

use std::{collections::BTreeSet, hash::Hasher as _};

use serde::Serialize;
use serde_json::Value;
use siphasher::sip::SipHasher13;

/// The search for added fields hashes at most this much JSON. That covers any three of 30 short fields.
const MAX_SEARCHED_BYTES: usize = 8 << 20;

/// Maps a record to the value that identifies it.
pub(super) type Identify<'a, R> = &'a dyn Fn(&R) -> Value;

/// The names that lead to a field. It applies to every element of an array on the way.
type Field<'a> = Vec<&'a str>;

pub(super) fn to_value<R: Serialize>(record: &R) -> Value {
    serde_json::to_value(record).unwrap_or_default()
}

pub(super) fn digest<R>(records: &[R], identify: Identify<'_, R>) -> u64 {
    let mut hasher = SipHasher13::new();
    for record in records {
        hash(&identify(record), &mut hasher);
    }
    if records.is_empty() { 0 } else { hasher.finish() }
}

/// The digest is stored, so it must not depend on the order of a map. Null fields are left out, so that a record type
/// can gain an optional field.
fn hash(value: &Value, hasher: &mut SipHasher13) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| hash(item, hasher)),
        Value::Object(members) => {
            let mut members = Vec::from_iter(members.iter().filter(|(_, value)| !value.is_null()));
            members.sort_by_key(|(name, _)| *name);
            for (name, value) in members {
                hasher.write(name.as_bytes());
                hasher.write(b":");
                hash(value, hasher);
            }
        }
        scalar => hasher.write(scalar.to_string().as_bytes()),
    }
    hasher.write(&[0]);
}

/// Whether the records have this digest, either as they are or without some of their fields.
///
/// A position does not list the fields that its records had, so this tries the possible additions, the smallest first.
pub(super) fn has_digest<R>(records: &[R], identify: Identify<'_, R>, expected: u64) -> bool {
    if digest(records, identify) == expected {
        return true;
    }
    let values = Vec::from_iter(records.iter().map(identify));
    let mut fields = BTreeSet::new();
    for value in &values {
        collect_fields(value, &[], &mut fields);
    }
    let fields = Vec::from_iter(fields);
    let bytes: usize = values.iter().map(|value| value.to_string().len()).sum();
    let mut search = Search { expected, attempts_left: MAX_SEARCHED_BYTES / bytes.max(1) };
    (1..=fields.len()).any(|count| search.matches_without(&values, &fields, count))
}

struct Search {
    expected: u64,
    attempts_left: usize,
}

impl Search {
    /// Tries each combination of `count` of these fields.
    fn matches_without(&mut self, values: &[Value], mut fields: &[Field<'_>], count: usize) -> bool {
        if count == 0 {
            return digest(values, &Value::clone) == self.expected;
        }
        while let Some((field, later_fields)) = fields.split_first().filter(|_| self.attempts_left > 0) {
            self.attempts_left -= 1;
            let mut reduced = values.to_vec();
            for value in &mut reduced {
                remove_field(value, field);
            }
            if self.matches_without(&reduced, later_fields, count - 1) {
                return true;
            }
            fields = later_fields;
        }
        false
    }
}

fn collect_fields<'a>(value: &'a Value, parent: &[&'a str], fields: &mut BTreeSet<Field<'a>>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_fields(item, parent, fields)),
        Value::Object(members) => {
            for (name, member) in members.iter().filter(|(_, member)| !member.is_null()) {
                let field = [parent, &[name.as_str()]].concat();
                collect_fields(member, &field, fields);
                fields.insert(field);
            }
        }
        _ => {}
    }
}

fn remove_field(value: &mut Value, field: &[&str]) {
    match (value, field) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| remove_field(item, field)),
        (Value::Object(members), [name]) => drop(members.remove(*name)),
        (Value::Object(members), [name, rest @ ..]) => {
            if let Some(member) = members.get_mut(*name) {
                remove_field(member, rest);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn records_may_gain_fields_but_not_change_or_lose_them() {
        let read = [json!({"id": 1, "items": [{"sku": "a"}, {"sku": "b"}]})];
        let is_same = |record: Value| has_digest(&[record], &Value::clone, digest(&read, &Value::clone));
        assert!(is_same(json!({"id": 1, "items": [{"sku": "a"}, {"sku": "b"}], "time": 7})));
        assert!(is_same(
            json!({"id": 1, "items": [{"sku": "a", "n": 1}, {"sku": "b", "n": 2}], "by": {"id": 3}, "a": 0})
        ));
        assert!(!is_same(json!({"id": 2, "items": [{"sku": "a"}, {"sku": "b"}], "time": 7})));
        assert!(!is_same(json!({"id": 1, "items": [{"sku": "a"}, {"sku": "b"}, {"sku": "c"}]})));
        assert!(!is_same(json!({"id": 1})));
    }

    #[test]
    fn the_search_ends_for_a_record_with_many_fields() {
        let record = |value: u8| Value::from_iter((0..200).map(|field| (format!("{field:0200}"), value)));
        assert!(!has_digest(&[record(1)], &Value::clone, digest(&[record(2)], &Value::clone)));
    }
}
