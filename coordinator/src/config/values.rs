//! Converts configuration values between text, TOML values and the types of `Config`'s fields.
//!
//! The file provides TOML values. Environment variables and flags provide text, which is converted to TOML first.

use std::{ffi::OsStr, path::PathBuf};

use toml::Value;

use super::ServerName;

const HOUR_MS: f64 = 3_600_000.0;
/// The maximum value of a key that is given in hours: 100 years.
pub(super) const MAX_HOURS: f64 = 876_000.0;

/// Returns the path, or `None` for empty text.
pub(super) fn optional_path(text: &OsStr) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

/// Parses DNS names from a TOML list or a comma-separated string. Returns `None` if any name is invalid.
pub(super) fn server_names(value: &Value) -> Option<Vec<ServerName>> {
    let texts: Vec<&str> = match value {
        Value::Array(items) => items.iter().map(Value::as_str).collect::<Option<_>>()?,
        Value::String(text) if text.is_empty() => Vec::new(),
        Value::String(text) => text.split(',').map(str::trim).collect(),
        _ => return None,
    };
    texts.into_iter().map(|text| text.parse().ok()).collect()
}

/// Returns a string unchanged, or joins a list of strings with commas.
///
/// Returns `None` for any other value, and for a list item that contains a comma, which would be read as two items.
pub(super) fn comma_separated(value: &Value) -> Option<String> {
    let Value::Array(items) = value else { return value.as_str().map(str::to_owned) };
    let items = items.iter().map(|item| item.as_str().filter(|item| !item.contains(',')));
    let items: Vec<_> = items.collect::<Option<_>>()?;
    Some(items.join(","))
}

/// Parses the text of a variable or flag as a TOML list if it is one, and otherwise returns it as a string.
pub(super) fn list_or_text(text: &str) -> Value {
    text.trim().parse().ok().filter(Value::is_array).unwrap_or_else(|| Value::from(text))
}

/// Returns the choice that `value` names. A number matches by its text, so a TLS version needs no quotes.
pub(super) fn match_choice(value: &Value, choices: &'static [&'static str]) -> Option<&'static str> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    choices.iter().find(|choice| **choice == text).copied()
}

/// Parses the text of a variable or flag as an integer, a float or a boolean, and otherwise returns it as a string.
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

/// Converts whole or fractional hours to milliseconds. Returns `None` unless `value` is a number in `0..=MAX_HOURS`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be 0..=876000 hours")]
pub(super) fn hours_as_ms(value: &Value) -> Option<u64> {
    let hours = match value {
        Value::Integer(hours) => i32::try_from(*hours).map(f64::from).ok()?,
        Value::Float(hours) => *hours,
        _ => return None,
    };
    (0.0..=MAX_HOURS).contains(&hours).then(|| (hours * HOUR_MS).round() as u64)
}

/// Converts milliseconds to hours: an integer if the result is whole, and otherwise a float.
#[expect(clippy::cast_precision_loss, reason = "a hundred years of milliseconds fit exactly")]
pub(super) fn ms_as_hours(ms: u64) -> Value {
    let whole_hours = ms / 3_600_000;
    match i64::try_from(whole_hours) {
        Ok(hours) if whole_hours * 3_600_000 == ms => Value::from(hours),
        _ => Value::from(ms as f64 / HOUR_MS),
    }
}
