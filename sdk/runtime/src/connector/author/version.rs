//! The version of an encoding.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A format version, used as the first field of a handle. It serializes as `KNOWN` and rejects any other number,
/// because an older or newer process may read the handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Version<const KNOWN: u8>;

impl<const KNOWN: u8> Serialize for Version<KNOWN> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(KNOWN)
    }
}

impl<'de, const KNOWN: u8> Deserialize<'de> for Version<KNOWN> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = u64::deserialize(deserializer)?;
        if found == u64::from(KNOWN) {
            return Ok(Self);
        }
        Err(D::Error::custom(format!(
            "version {found} is not known here, only {KNOWN}; run the release that wrote it, or a newer one"
        )))
    }
}

/// Like [`Version`], for a format that reads every version from 1 to `NEWEST`. The default is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct VersionUpTo<const NEWEST: u8>(u8);

impl<const NEWEST: u8> VersionUpTo<NEWEST> {
    /// The newest version.
    pub const LATEST: Self = Self(NEWEST);

    /// The version nearest to this number. Write the oldest version that can hold the data, so that earlier releases
    /// can read it.
    pub fn clamped(version: u8) -> Self {
        Self(version.min(NEWEST).max(1))
    }

    /// The version number.
    pub const fn get(self) -> u8 {
        self.0
    }
}

impl<const NEWEST: u8> Default for VersionUpTo<NEWEST> {
    fn default() -> Self {
        Self(1)
    }
}

impl<'de, const NEWEST: u8> Deserialize<'de> for VersionUpTo<NEWEST> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = u8::deserialize(deserializer)?;
        if (1..=NEWEST).contains(&found) {
            return Ok(Self(found));
        }
        Err(D::Error::custom(format!("version {found} is not supported, only 1 to {NEWEST}; upgrade this job")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Handle {
        version: Version<2>,
        rows: u64,
    }

    #[test]
    fn a_version_is_a_number_and_another_one_is_rejected() {
        let handle = Handle { version: Version, rows: 7 };
        let json = serde_json::to_string(&handle).unwrap();
        assert_eq!(json, r#"{"version":2,"rows":7}"#);
        assert_eq!(serde_json::from_str::<Handle>(&json).unwrap(), handle);
        for other in [1, 3, 300] {
            let error = serde_json::from_str::<Handle>(&json.replace(":2,", &format!(":{other},"))).unwrap_err();
            let expected = format!("version {other} is not known here, only 2");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
