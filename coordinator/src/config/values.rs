//! Values as a file, the environment and flags write them.

use std::{ffi::OsStr, path::PathBuf};

use toml::Value;

use super::ServerName;

const HOUR_MS: f64 = 3_600_000.0;
/// Hours that a key in hours takes: a hundred years.
pub(super) const MAX_HOURS: f64 = 876_000.0;

/// A path that need not be there; empty text says so.
pub(super) fn optional_path(text: &OsStr) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

/// A list in a file, or text with commas from the environment or a flag.
pub(super) fn server_names(value: &Value) -> Option<Vec<ServerName>> {
    let texts: Vec<&str> = match value {
        Value::Array(items) => items.iter().map(Value::as_str).collect::<Option<_>>()?,
        Value::String(text) if text.is_empty() => Vec::new(),
        Value::String(text) => text.split(',').map(str::trim).collect(),
        _ => return None,
    };
    texts.into_iter().map(|text| text.parse().ok()).collect()
}

/// A string as it is, or a list of strings joined by commas. An item that contains a comma would become two.
pub(super) fn comma_separated(value: &Value) -> Option<String> {
    let Value::Array(items) = value else { return value.as_str().map(str::to_owned) };
    let items = items.iter().map(|item| item.as_str().filter(|item| !item.contains(',')));
    items.collect::<Option<Vec<_>>>().map(|items| items.join(","))
}

/// The value of a variable or flag that may hold a TOML list.
pub(super) fn list_or_text(text: &str) -> Value {
    text.trim().parse().ok().filter(Value::is_array).unwrap_or_else(|| Value::from(text))
}

/// The one of these words that is meant; a version may be written as a number.
pub(super) fn match_choice(value: &Value, words: &'static [&'static str]) -> Option<&'static str> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    words.iter().find(|word| **word == text).copied()
}

/// A value that text stands for, without quotes.
pub(super) fn parse_scalar(text: &str) -> Value {
    if let Ok(number) = text.parse::<i64>() {
        return Value::Integer(number);
    }
    if let Ok(number) = text.parse::<f64>() {
        return Value::Float(number);
    }
    if let Ok(flag) = text.parse::<bool>() {
        return Value::Boolean(flag);
    }
    Value::String(text.to_owned())
}

/// Hours as they are written.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be 0..=876000 hours")]
pub(super) fn hours_as_ms(value: &Value) -> Option<u64> {
    let hours = match value {
        Value::Integer(hours) => i32::try_from(*hours).map(f64::from).ok()?,
        Value::Float(hours) => *hours,
        _ => return None,
    };
    (0.0..=MAX_HOURS).contains(&hours).then(|| (hours * HOUR_MS).round() as u64)
}

/// Hours as they are shown.
#[expect(clippy::cast_precision_loss, reason = "a hundred years of milliseconds fit exactly")]
pub(super) fn ms_as_hours(ms: u64) -> Value {
    let whole = ms / 3_600_000;
    match i64::try_from(whole) {
        Ok(hours) if whole * 3_600_000 == ms => Value::from(hours),
        _ => Value::from(ms as f64 / HOUR_MS),
    }
}
