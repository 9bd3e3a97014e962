//! A validated URL with only a scheme, host and port, for the keys `etcd_endpoints` and `advertise_url`.

use std::{fmt, str::FromStr};

use thiserror::Error;

/// The text is not a valid etcd client URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("must be a URL such as http://127.0.0.1:2379, without a path")]
#[non_exhaustive]
pub struct EndpointError;

/// An etcd member's client URL, without a trailing slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint(String);

impl Endpoint {
    /// Returns the URL.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the URL uses TLS.
    pub fn is_secure(&self) -> bool {
        self.0.starts_with("https:")
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let url = reqwest::Url::parse(text).map_err(|_| EndpointError)?;
        let is_origin = matches!(url.scheme(), "http" | "https")
            && url.path() == "/"
            && url.query().is_none()
            && url.fragment().is_none()
            && url.username().is_empty()
            && url.password().is_none();
        if is_origin { Ok(Self(url.as_str().trim_end_matches('/').to_owned())) } else { Err(EndpointError) }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_accepts_only_a_scheme_host_and_port() {
        let parse = |text: &str| text.parse::<Endpoint>().map(|endpoint| endpoint.to_string());
        assert_eq!(parse("http://127.0.0.1:2379"), Ok("http://127.0.0.1:2379".to_owned()));
        assert_eq!(parse("https://Etcd.example:2379/"), Ok("https://etcd.example:2379".to_owned()));
        for invalid in ["", "127.0.0.1:2379", "ftp://a", "http://a/v3", "http://a?x", "http://a#x", "http://u:p@a"] {
            assert_eq!(parse(invalid), Err(EndpointError), "{invalid}");
        }
    }
}
