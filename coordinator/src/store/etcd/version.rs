//! Versions of etcd, and which of them are supported.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of etcd: major, minor and patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EtcdVersion([u32; 3]);

impl EtcdVersion {
    /// Accepts 3.4 or later, except 3.5.0 to 3.5.2, which can lose data when a member is killed.
    pub(crate) fn is_supported(self) -> bool {
        let loses_data = (Self([3, 5, 0])..=Self([3, 5, 2])).contains(&self);
        self >= Self([3, 4, 0]) && !loses_data
    }
}

impl TryFrom<String> for EtcdVersion {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // Ignore a pre-release or build suffix, as in 3.6.0-alpha.1.
        let numbers = text.split(['-', '+']).next().unwrap_or_default();
        let parts: Option<Vec<u32>> = numbers.split('.').map(|part| part.parse().ok()).collect();
        let parts = parts.and_then(|parts| parts.try_into().ok());
        parts.map(Self).ok_or_else(|| format!("invalid etcd version: {text:?}"))
    }
}

impl From<EtcdVersion> for String {
    fn from(version: EtcdVersion) -> Self {
        version.to_string()
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_that_lack_the_gateway_or_lose_data_are_unsupported() {
        let is_supported = |text: &str| EtcdVersion::try_from(text.to_owned()).unwrap().is_supported();
        for version in ["3.4.0", "3.4.23", "3.5.3", "3.6.0-alpha.1", "4.0.0"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["2.3.8", "3.3.27", "3.5.0", "3.5.2"] {
            assert!(!is_supported(version), "{version}");
        }
        assert!(EtcdVersion::try_from("3.4".to_owned()).is_err());
    }
}
