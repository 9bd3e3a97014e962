//! Reads the names and the expiry time of an X.509 certificate.
//!
//! Only the subject alternative names count. The common name is ignored, because nothing constrains its value.

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use x509_cert::{Certificate, der::Decode as _};

/// The URI and DNS names of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CertificateNames {
    uris: Vec<String>,
    dns: Vec<String>,
}

impl CertificateNames {
    /// Extracts the names, without verifying the certificate. A certificate that cannot be parsed has none.
    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Self::default() };
        Self {
            uris: parsed.valid_uri_names().map(str::to_owned).collect(),
            dns: parsed.valid_dns_names().map(str::to_ascii_lowercase).collect(),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.uris.is_empty() && self.dns.is_empty()
    }

    /// Encodes the names as HTTP header values. A coordinator that forwards a request to another one passes on the
    /// names in the caller's certificate this way.
    pub(crate) fn to_header_values(&self) -> impl Iterator<Item = String> {
        let uris = self.uris.iter().map(|uri| format!("uri:{uri}"));
        uris.chain(self.dns.iter().map(|name| format!("dns:{name}")))
    }

    /// Decodes [`Self::to_header_values`]. Values of any other form are skipped.
    pub(crate) fn from_header_values<'a>(values: impl Iterator<Item = &'a str>) -> Self {
        let mut names = Self::default();
        for value in values {
            match value.split_once(':') {
                Some(("uri", uri)) => names.uris.push(uri.to_owned()),
                Some(("dns", name)) => names.dns.push(name.to_owned()),
                _ => {}
            }
        }
        names
    }

    /// Returns whether one of the URIs or DNS names is in `names`. Wildcards are not expanded.
    pub(crate) fn has_any_of(&self, names: &[String]) -> bool {
        self.uris.iter().chain(&self.dns).any(|name| names.contains(name))
    }

    pub(crate) fn uris(&self) -> &[String] {
        &self.uris
    }

    /// Returns the DNS names, in lower case.
    pub(crate) fn dns(&self) -> &[String] {
        &self.dns
    }

    /// Returns whether a DNS name of the certificate covers `name`. A leading `*.` matches exactly one label.
    pub(super) fn matches_dns_name(&self, name: &str) -> bool {
        let parent_domain = name.split_once('.').map(|(_, rest)| rest);
        let matches_wildcard =
            |pattern: &str| pattern.strip_prefix("*.").is_some_and(|rest| parent_domain == Some(rest));
        self.dns.iter().any(|pattern| pattern == name || matches_wildcard(pattern))
    }
}

/// Returns the certificate's `notAfter` in seconds since the Unix epoch.
///
/// Returns `None` if it cannot be parsed. That is not an error, because the value only feeds a metric.
pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let parsed = Certificate::from_der(certificate).ok()?;
    Some(parsed.tbs_certificate.validity.not_after.to_unix_duration().as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_certificate_time_formats() {
        // A time before 2050 is a `UTCTime`, and a later one is a `GeneralizedTime`.
        for (year, expected) in [(1971, 31_536_000), (2049, 2_493_072_000), (2050, 2_524_608_000)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(expiry(certificate.der()), Some(expected), "{year}");
            assert_eq!(expiry(&certificate.der()[..100].into()), None);
        }
        assert_eq!(expiry(&Vec::new().into()), None);
    }

    #[test]
    fn names_round_trip_through_header_values() {
        let names = CertificateNames { uris: vec!["spiffe://a/b,c".to_owned()], dns: vec!["a.example".to_owned()] };
        let values: Vec<_> = names.to_header_values().collect();
        assert_eq!(values, ["uri:spiffe://a/b,c", "dns:a.example"]);
        assert_eq!(CertificateNames::from_header_values(values.iter().map(String::as_str)), names);
        assert!(CertificateNames::from_header_values(["", "a.example", "cn:a"].into_iter()).is_empty());
        assert!(names.has_any_of(&["a.example".to_owned()]) && !names.has_any_of(&["example".to_owned()]));
    }

    #[test]
    fn wildcard_matches_exactly_one_label() {
        let names = CertificateNames { uris: Vec::new(), dns: vec!["a.example".to_owned(), "*.b.example".to_owned()] };
        for (name, expected) in [
            ("a.example", true),
            ("x.a.example", false),
            ("x.b.example", true),
            ("b.example", false),
            ("x.y.b.example", false),
        ] {
            assert_eq!(names.matches_dns_name(name), expected, "{name}");
        }
    }
}
