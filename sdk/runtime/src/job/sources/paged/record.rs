//! The records of a fetched page, and their dead letters.

use std::{fmt, io, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::cursor::PageName;
use crate::{error::Cause, job::DeadLetter, value::from_json};

/// A record of a [`PagedSource`](super::PagedSource) or a [`StreamSource`](super::StreamSource). Its clones share the
/// value.
pub struct PagedRecord<R> {
    pub(in crate::job) value: Arc<R>,
    pub(super) page: PageName,
    pub(super) index: usize,
    /// It must not become a dead letter.
    pub(super) is_required: bool,
}

impl<R> PagedRecord<R> {
    /// The record as the function returned it.
    pub fn value(&self) -> &R {
        &self.value
    }
}

impl<R> Clone for PagedRecord<R> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), page: self.page.clone(), ..*self }
    }
}

impl<R: fmt::Debug> fmt::Debug for PagedRecord<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl<R: Serialize + DeserializeOwned> PagedRecord<R> {
    pub(in crate::job) fn dead_letter(&self, reason: String) -> DeadLetter {
        let position = format!("record {} of {}", self.index + 1, self.page);
        let mut letter = DeadLetter::new(position, serde_json::to_vec(&*self.value).unwrap_or_default(), reason);
        letter.details.is_forbidden = self.is_required;
        letter
    }

    pub(super) fn of_letter(letter: &DeadLetter) -> Result<Self, Cause> {
        let invalid = |why: &dyn fmt::Display| Cause::invalid_record(format!("its content is not a record: {why}"));
        let text = String::from_utf8(letter.bytes()?).map_err(|error| invalid(&error))?;
        let value: R = from_json(&text).map_err(|error| invalid(&error))?;
        if let (Ok(written), Ok(read)) = (serde_json::from_str(&text), serde_json::to_value(&value))
            && let Some(field) = ignored_field::<R>(&written, &read, "")
        {
            return Err(invalid(&format_args!(
                "its type writes {field} but does not read it; use the API's name for it"
            )));
        }
        Ok(Self { value: Arc::new(value), page: PageName::Letter, index: 0, is_required: false })
    }
}

/// The path of a field below `path` that `R` has lost, because it serializes and deserializes under different names.
fn ignored_field<R: Serialize + DeserializeOwned>(written: &Value, read: &Value, path: &str) -> Option<String> {
    let (own, other) = written.pointer(path).zip(read.pointer(path)).filter(|(own, other)| own != other)?;
    let below =
        |key: &str| ignored_field::<R>(written, read, &format!("{path}/{}", key.replace('~', "~0").replace('/', "~1")));
    match (own, other) {
        (Value::Object(members), Value::Object(_)) => members.keys().find_map(|key| below(key)),
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            (0..items.len()).find_map(|index| below(&index.to_string()))
        }
        _ => {
            // A field that is read accepts no arbitrary value, or else shows it.
            let mut probe = written.clone();
            *probe.pointer_mut(path)? = serde_json::json!([{"probe": []}]);
            let is_ignored = serde_json::to_value(R::deserialize(&probe).ok()?).ok()? == *read;
            is_ignored.then(|| path.to_owned())
        }
    }
}

/// The size of the records as JSON. `None` if it exceeds the limit.
pub(super) fn json_bytes<R: Serialize>(records: &[R], limit: usize) -> Result<Option<usize>, Cause> {
    let mut counter = Counter { bytes: 0, limit };
    match serde_json::to_writer(&mut counter, records) {
        Ok(()) => Ok(Some(counter.bytes)),
        Err(error) if error.is_io() => Ok(None),
        Err(error) => Err(Cause::new(format!("a record cannot be written as JSON: {error}; change its type"))),
    }
}

struct Counter {
    bytes: usize,
    limit: usize,
}

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len();
        if self.bytes > self.limit { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn a_letter_never_loses_a_field_that_the_api_names_differently() {
        #[derive(Debug, Serialize, Deserialize)]
        #[serde(rename_all(deserialize = "camelCase"))]
        struct Payment {
            amount: f64,
            paid_at: Option<String>,
        }
        let parse = |content: &str| PagedRecord::<Vec<Payment>>::of_letter(&DeadLetter::new("", content, ""));
        let error = parse(r#"[{"amount": 1, "paid_at": "noon"}]"#).unwrap_err();
        assert!(error.is_invalid_record() && error.to_string().contains("/0/paid_at"), "{error}");
        assert_eq!(parse(r#"[{"amount": 1, "paidAt": "noon"}]"#).unwrap().value[0].paid_at.as_deref(), Some("noon"));
        assert_eq!(parse(r#"[{"amount": 0, "paid_at": null, "other": 1}]"#).unwrap().value[0].paid_at, None);
    }
}
