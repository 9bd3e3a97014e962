//! The stored handle: the output sink's own, or `{"ratifiedDeadLetters":1,"handles":[output, letters]}`.

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
};
use serde_json::value::RawValue;

use crate::{author::Version, sinks::composite::CompositeHandle};

const PREFIX: &str = r#"{"ratifiedDeadLetters":"#;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Handle<H> {
    pub(super) output: H,
    pub(super) letters: Option<CompositeHandle>,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    #[serde(rename = "ratifiedDeadLetters")]
    version: Version<1>,
    handles: T,
}

impl<H: Serialize> Serialize for Handle<H> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.letters {
            Some(letters) => Stored { version: Version, handles: (&self.output, letters) }.serialize(serializer),
            None => self.output.serialize(serializer),
        }
    }
}

impl<'de, H: DeserializeOwned> Deserialize<'de> for Handle<H> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let handle = if json.get().starts_with(PREFIX) {
            serde_json::from_str(json.get()).map(|Stored { handles: (output, letters), .. }| Self { output, letters })
        } else {
            serde_json::from_str(json.get()).map(|output| Self { output, letters: None })
        };
        handle.map_err(D::Error::custom)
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
            let handle: Handle<u8> = serde_json::from_str(json).unwrap();
            assert_eq!((handle.output, handle.letters.is_some()), (7, has_letters));
            assert_eq!(serde_json::to_string(&handle).unwrap(), json);
        }
    }

    #[test]
    fn a_newer_version_is_rejected() {
        let error = serde_json::from_str::<Handle<u8>>(&BOTH.replacen('1', "2", 1)).unwrap_err();
        assert!(error.to_string().contains("version 2"), "{error}");
    }
}
