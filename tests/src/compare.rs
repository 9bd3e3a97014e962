//! Reduces responses to forms that are equal in every run, so that tests can compare them with literals.

use serde_json::{Map, Value, json};

use crate::raw::Reply;

/// Replaces every timestamp with `"T"`, and every remaining duration with `"MS"`.
///
/// # Panics
/// If a timestamp is not RFC 3339 in UTC, or a duration is not an unsigned integer.
pub fn normalize(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(normalize).collect(),
        Value::Object(fields) => Value::Object(
            fields.iter().map(|(name, v)| (name.clone(), normalize_field(name, v))).collect::<Map<_, _>>(),
        ),
        other => other.clone(),
    }
}

fn normalize_field(name: &str, value: &Value) -> Value {
    match value {
        Value::String(text) if name.ends_with("Time") => {
            assert!(is_rfc_3339_utc(text), "{name}: {text}");
            json!("T")
        }
        Value::Number(n) if name == "deadlineInMs" || name == "keptForMs" => {
            assert!(n.is_u64(), "{name}: {n}");
            json!("MS")
        }
        other => normalize(other),
    }
}

fn is_rfc_3339_utc(text: &str) -> bool {
    let pattern = "dddd-dd-ddTdd:dd:dd";
    let (head, tail) = text.split_at(pattern.len().min(text.len()));
    let matches = |(expected, actual): (char, char)| match expected {
        'd' => actual.is_ascii_digit(),
        _ => expected == actual,
    };
    let is_fraction = |text: &str| text.strip_prefix('.').is_some_and(|digits| digits.parse::<u64>().is_ok());
    let fraction = tail.strip_suffix('Z');
    head.len() == pattern.len()
        && pattern.chars().zip(head.chars()).all(matches)
        && fraction.is_some_and(|fraction| fraction.is_empty() || is_fraction(fraction))
}

/// Summarizes a response about one transaction.
///
/// * A success gives the status and the state, as in `200 COMMITTED`. The word `replayed` follows if the request was a
///   retry that changed nothing.
/// * A rejection gives the error code, and the state if the response has one: `OUTCOME_COMMITTED (COMMITTED)`.
///
/// # Panics
/// If the response fails the checks of [`Reply::ok`] or [`Reply::rejected`].
#[track_caller]
pub fn summary(reply: &Reply) -> String {
    if (200..300).contains(&reply.status) {
        let reply = reply.clone().ok(reply.status);
        let state = reply["state"].as_str().or_else(|| reply["outcome"].as_str()).unwrap_or_default().to_owned();
        let replayed = if reply["replayed"] == true { " replayed" } else { "" };
        return format!("{} {state}{replayed}", reply.status);
    }
    let rejection = reply.clone().rejected(reply.code());
    match rejection["txn"]["state"].as_str() {
        Some(state) => format!("{} ({state})", rejection.code()),
        None => rejection.code().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalize_replaces_only_timestamps_and_remaining_durations() {
        let value = json!({"endTime": "2026-01-02T03:04:05.678Z", "deadlineInMs": 5,
            "items": [{"keptForMs": 7, "n": 7}],
            "beginTime": null});
        let expected = json!({"endTime": "T", "deadlineInMs": "MS", "items": [{"keptForMs": "MS", "n": 7}],
            "beginTime": null});
        assert_eq!(normalize(&value), expected);
    }

    #[test]
    fn only_rfc_3339_in_utc_is_a_valid_timestamp() {
        assert!(is_rfc_3339_utc("2026-01-02T03:04:05Z"));
        for wrong in [
            "",
            "2026-01-02",
            "2026-01-02T03:04:05",
            "2026-01-02T03:04:05+01:00",
            "2026-01-02 03:04:05Z",
            "2026-01-02T03:04:05.Z",
            "1767323045678",
        ] {
            assert!(!is_rfc_3339_utc(wrong), "{wrong}");
        }
    }
}
