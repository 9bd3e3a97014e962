//! A sink's handle as it is stored: JSON, read back before anything depends on it.

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::{beginning::beginning, connector::erased::AnyHandle};

/// Most bytes of a handle in an error.
const MAX_TOLD_BYTES: usize = 500;

/// The text of a handle, which another process reads as an equal one.
///
/// # Errors
/// Why that cannot be, for people: the sink must mend its handle, and nothing may be decided with it.
pub(crate) fn encode(handle: &dyn AnyHandle) -> Result<Box<RawValue>, String> {
    let encoded = handle.to_json().map_err(|error| error.to_string())?;
    let read = handle.decode_like(encoded.get().as_bytes()).map_err(|error| error.to_string())?;
    if read.as_dyn().equals(handle) {
        return Ok(encoded);
    }
    let read = read.as_dyn().to_json().map_err(|error| error.to_string())?;
    Err(format!(
        "{} deserializes to a different value, {}; use a handle type that round-trips through JSON",
        told(&encoded),
        told(&read)
    ))
}

/// A handle from its text.
///
/// # Errors
/// What is wrong with the text, for people.
pub(crate) fn decode<H: DeserializeOwned>(encoded: &[u8]) -> Result<H, String> {
    serde_json::from_slice(encoded).map_err(|error| error.to_string())
}

fn told(encoded: &RawValue) -> String {
    let text = encoded.get();
    let told = beginning(text, MAX_TOLD_BYTES);
    if told.len() < text.len() { format!("{told}...") } else { told.to_owned() }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Staged {
        offset: Option<f64>,
        key: Option<Option<u8>>,
        #[serde(skip_deserializing)]
        parts: String,
    }

    fn encoded(offset: Option<f64>, key: Option<Option<u8>>, parts: &str) -> Result<String, String> {
        encode(&Staged { offset, key, parts: parts.to_owned() }).map(|encoded| encoded.get().to_owned())
    }

    #[test]
    fn what_is_read_back_as_it_was_is_taken() {
        assert_eq!(encoded(Some(1.5), Some(Some(7)), "").unwrap(), r#"{"offset":1.5,"key":7,"parts":""}"#);
        assert_eq!(encoded(None, None, "").unwrap(), r#"{"offset":null,"key":null,"parts":""}"#);
        let sets: std::collections::HashSet<u8> = (0..100).collect();
        assert!(encode(&sets).is_ok(), "in whatever order it is written");
    }

    #[test]
    fn what_would_come_back_as_another_handle_is_refused() {
        let told = r#"{"offset":null,"key":null,"parts":""} deserializes to a different value"#;
        for refused in [encoded(Some(f64::INFINITY), None, ""), encoded(None, Some(None), "")] {
            let refused = refused.unwrap_err();
            assert!(refused.starts_with(told), "{refused}");
        }
        let refused = encoded(None, None, &"p".repeat(2000)).unwrap_err();
        assert!(refused.contains(r#"value, {"offset":null,"key":null,"parts":""}; use a handle type"#), "{refused}");
        assert!(refused.len() < 700);
        assert_eq!(encode(&f64::NAN).unwrap_err(), "invalid type: null, expected f64 at line 1 column 4");
    }
}
