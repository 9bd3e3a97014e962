//! The stored handle: the output sink's own, or `{"ratifiedDeadLetters":1,"handles":[output, letters]}`.

use std::any::Any;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::connector::{
    author::Version,
    composite::CompositeHandle,
    erased::{AnyHandle, Handle},
};

const PREFIX: &str = r#"{"ratifiedDeadLetters":"#;

#[derive(Clone, PartialEq)]
pub(super) struct JobHandle {
    pub(super) output: Handle,
    pub(super) letters: Option<CompositeHandle>,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    #[serde(rename = "ratifiedDeadLetters")]
    version: Version<1>,
    handles: T,
}

impl JobHandle {
    pub(super) fn decode(
        json: &[u8],
        decode_output: impl FnOnce(&[u8]) -> serde_json::Result<Handle>,
    ) -> serde_json::Result<Self> {
        if !json.trim_ascii_start().starts_with(PREFIX.as_bytes()) {
            return Ok(Self { output: decode_output(json)?, letters: None });
        }
        let Stored::<(&RawValue, _)> { handles: (output, letters), .. } = serde_json::from_slice(json)?;
        Ok(Self { output: decode_output(output.get().as_bytes())?, letters })
    }
}

impl AnyHandle for JobHandle {
    fn to_json(&self) -> serde_json::Result<Box<RawValue>> {
        let output = self.output.as_dyn().to_json()?;
        match &self.letters {
            Some(letters) => to_raw_value(&Stored { version: Version, handles: (output, letters) }),
            None => Ok(output),
        }
    }

    fn decode_like(&self, json: &[u8]) -> serde_json::Result<Handle> {
        Self::decode(json, |output| self.output.as_dyn().decode_like(output)).map(Handle::new)
    }

    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }

    fn duplicate(&self) -> Handle {
        Handle::new(self.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: &str =
        r#"{"ratifiedDeadLetters":1,"handles":[7,{"version":1,"members":[{"name":"dead-letters","handle":8}]}]}"#;

    #[test]
    fn the_format_is_these_bytes() {
        for (json, has_letters) in [("7", false), (BOTH, true)] {
            let handle = JobHandle::decode(json.as_bytes(), Handle::decode::<u8>).unwrap();
            assert_eq!((*handle.output.typed::<u8>(), handle.letters.is_some()), (7, has_letters));
            assert_eq!(crate::connector::handle::encode(&handle).unwrap().get(), json);
        }
    }

    #[test]
    fn a_newer_version_is_rejected() {
        let error = JobHandle::decode(BOTH.replacen('1', "2", 1).as_bytes(), Handle::decode::<u8>).err().unwrap();
        assert!(error.to_string().contains("version 2"), "{error}");
    }

    #[test]
    fn an_output_handle_that_changes_in_a_round_trip_is_rejected() {
        let handle = JobHandle { output: Handle::new(Some(f64::INFINITY)), letters: None };
        assert!(crate::connector::handle::encode(&handle).unwrap_err().contains("deserializes to a different value"));
    }
}
