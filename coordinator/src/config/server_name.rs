//! A validated DNS name, for the keys `server_names` (the names accepted in the `Host` header) and `peers`.

use std::{fmt, str::FromStr};

use serde::Deserialize;
use thiserror::Error;

/// The maximum length of a DNS name.
const MAX_CHARS: usize = 253;

/// The text is not a DNS name. It must not include a scheme, port or path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("must be a DNS name such as ratifyd.example, without scheme and port")]
#[non_exhaustive]
pub struct ServerNameError;

/// A DNS name, in lower case and without a trailing dot.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ServerName(String);

impl ServerName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ServerName {
    type Err = ServerNameError;

    fn from_str(text: &str) -> Result<Self, ServerNameError> {
        let name = text.strip_suffix('.').unwrap_or(text);
        // The standard forbids underscores in host names, but they are common in container networks.
        let is_valid_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        };
        if name.len() <= MAX_CHARS && name.split('.').all(is_valid_label) {
            Ok(Self(name.to_ascii_lowercase()))
        } else {
            Err(ServerNameError)
        }
    }
}

impl TryFrom<String> for ServerName {
    type Error = ServerNameError;
    fn try_from(text: String) -> Result<Self, ServerNameError> {
        text.parse()
    }
}

impl fmt::Display for ServerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
