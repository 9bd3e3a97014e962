//! Encodes a sink's handle (its description of one transaction's staged data) as JSON, and verifies the round trip
//! before a commit depends on it.

use ratified_protocol::beginning;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::connector::erased::AnyHandle;

const MAX_EXCERPT_BYTES: usize = 500;

/// Fails with a message for the sink's author. The transaction must not be decided with such a handle.
pub(crate) fn encode(handle: &dyn AnyHandle) -> Result<Box<RawValue>, String> {
    let encoded = handle.to_json().map_err(|error| error.to_string())?;
    let read = handle.decode_like(encoded.get().as_bytes()).map_err(|error| error.to_string())?;
    if read.as_dyn().equals(handle) {
        return Ok(encoded);
    }
    let read = read.as_dyn().to_json().map_err(|error| error.to_string())?;
    Err(format!(
        "{} deserializes to a different value, {}; use a handle type that round-trips through JSON",
        excerpt(&encoded),
        excerpt(&read)
    ))
}

pub(crate) fn decode<H: DeserializeOwned>(encoded: &[u8]) -> Result<H, String> {
    serde_json::from_slice(encoded).map_err(|error| error.to_string())
}

fn excerpt(encoded: &RawValue) -> String {
    let text = encoded.get();
    let start = beginning(text, MAX_EXCERPT_BYTES);
    if start.len() < text.len() { format!("{start}...") } else { start.to_owned() }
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
    fn a_handle_that_round_trips_is_accepted() {
        assert_eq!(encoded(Some(1.5), Some(Some(7)), "").unwrap(), r#"{"offset":1.5,"key":7,"parts":""}"#);
        assert_eq!(encoded(None, None, "").unwrap(), r#"{"offset":null,"key":null,"parts":""}"#);
        let sets: std::collections::HashSet<u8> = (0..100).collect();
        assert!(encode(&sets).is_ok(), "in whatever order it is written");
    }

    #[test]
    fn a_handle_that_decodes_to_another_value_is_rejected() {
        let expected = r#"{"offset":null,"key":null,"parts":""} deserializes to a different value"#;
        for rejected in [encoded(Some(f64::INFINITY), None, ""), encoded(None, Some(None), "")] {
            let rejected = rejected.unwrap_err();
            assert!(rejected.starts_with(expected), "{rejected}");
        }
        let rejected = encoded(None, None, &"p".repeat(2000)).unwrap_err();
        assert!(rejected.contains(r#"value, {"offset":null,"key":null,"parts":""}; use a handle type"#), "{rejected}");
        assert!(rejected.len() < 700);
        assert_eq!(encode(&f64::NAN).unwrap_err(), "invalid type: null, expected f64 at line 1 column 4");
    }
}
