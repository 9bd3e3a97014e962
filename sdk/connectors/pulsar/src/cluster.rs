//! The addresses and credentials of a cluster.

use std::time::Duration;

use ratified_runtime::{Cause, Credential, Tls, spi};
use reqwest::Url;

use crate::error::{Error, Result};

/// How to reach a Pulsar cluster. Each sink and source has connections of its own.
///
/// The connectors read settings and statistics from the admin API. A topic's name is `orders`,
/// `tenant/namespace/orders` or `persistent://tenant/namespace/orders`. A topic may be partitioned or not.
#[derive(Debug, Clone)]
#[must_use]
pub struct Pulsar {
    /// Each is `host:port`.
    pub(crate) hosts: Vec<String>,
    pub(crate) is_encrypted: bool,
    pub(crate) admin: Url,
    pub(crate) tls: Tls,
    pub(crate) timeout: Duration,
    pub(crate) trusts_settings: bool,
    subscription_prefix: String,
    credential: Option<Credential>,
}

impl Pulsar {
    /// Takes a service URL such as `pulsar://broker:6650` or `pulsar+ssl://one:6651,two:6651`, and the URL of the admin
    /// API, such as `http://broker:8080`. This does not connect.
    ///
    /// # Errors
    /// A URL is invalid.
    pub fn new(service_url: &str, admin_url: &str) -> Result<Self, Cause> {
        let (is_encrypted, hosts) = parse_service_url(service_url).ok_or_else(|| {
            Cause::new("invalid Pulsar service URL; use pulsar://host:6650 or pulsar+ssl://host:6651")
        })?;
        let is_valid = |url: &Url| {
            ["http", "https"].contains(&url.scheme()) && url.username().is_empty() && url.password().is_none()
        };
        let admin = Url::parse(admin_url).ok().filter(is_valid);
        let admin =
            admin.ok_or_else(|| Cause::new("invalid Pulsar admin URL; use http://host:8080 or https://host:8443"))?;
        if is_encrypted && admin.scheme() == "http" {
            return Err(Cause::new(
                "the Pulsar service URL uses TLS, but the admin URL would expose the token; use https",
            ));
        }
        let tls = Tls::default();
        let timeout = Duration::from_secs(30);
        Ok(Self {
            hosts,
            is_encrypted,
            admin,
            tls,
            timeout,
            trusts_settings: false,
            subscription_prefix: String::new(),
            credential: None,
        })
    }

    /// Authenticates with a token. A token file is read again for each connection, and whenever a broker asks.
    pub fn credential(mut self, credential: Credential) -> Self {
        self.credential = Some(credential);
        self
    }

    /// Sets the certificates to trust. Default: those of the system.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// How long one request may take. Default: 30 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.clamp(Duration::from_millis(100), Duration::from_secs(3600));
        self
    }

    /// Declares that the topics' settings are suitable, so that the sink does not check those of its marker topic, and
    /// no warning names the checks that the role cannot make. A source then also does without an admin API that it used
    /// to reach. Default: `false`.
    ///
    /// The broker-wide default of `subscriptionExpirationTime` is checked only for a superuser. If a marker is deleted
    /// despite the checks, the job stops instead of repeating output.
    pub fn trust_settings(mut self, trusts: bool) -> Self {
        self.trusts_settings = trusts;
        self
    }

    /// Starts the name of each subscription that the connectors choose with this text and a hyphen. Pass the role if
    /// the namespace has `subscriptionAuthMode=Prefix`. It must never change.
    pub fn subscription_prefix(mut self, role: &str) -> Self {
        self.subscription_prefix = format!("{role}-");
        self
    }

    pub(crate) fn subscription_name(&self, name: &str) -> String {
        format!("{}{name}", self.subscription_prefix)
    }

    pub(crate) fn token(&self) -> Result<Option<String>> {
        let token = self.credential.as_ref().map(spi::token).transpose();
        token.map_err(|cause| Error::Permanent(format!("cannot read the token for Pulsar: {cause}")))
    }
}

/// Whether the URL asks for TLS, and its hosts with their ports. `Url` parses each host, but not a list of them.
pub(crate) fn parse_service_url(url: &str) -> Option<(bool, Vec<String>)> {
    let (scheme, hosts) = url.split_once("://")?;
    let (is_encrypted, default_port) = match scheme {
        "pulsar" => (false, 6650),
        "pulsar+ssl" => (true, 6651),
        _ => return None,
    };
    let host = |host: &str| {
        let url =
            Url::parse(&format!("pulsar://{host}")).ok().filter(|url| !host.contains('@') && url.path().is_empty())?;
        Some(format!("{}:{}", url.host_str()?, url.port().unwrap_or(default_port)))
    };
    Some((is_encrypted, hosts.trim_end_matches('/').split(',').map(host).collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_url_lists_hosts_and_nothing_else() {
        assert_eq!(
            parse_service_url("pulsar+ssl://one,[::1]:7/"),
            Some((true, vec!["one:6651".into(), "[::1]:7".into()]))
        );
        for url in [
            "one:6650",
            "http://one",
            "pulsar://",
            "pulsar://a,,b",
            "pulsar://u:p@one",
            "pulsar://one/x",
            "pulsar://a:b",
        ] {
            assert_eq!(parse_service_url(url), None, "{url}");
        }
    }
}
