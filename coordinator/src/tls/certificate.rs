//! Reads the names and the expiry time of an X.509 certificate.
//!
//! Only the subject alternative names count. The common name is ignored, because nothing constrains its value.

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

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
    const SEQUENCE_TAG: u8 = 0x30;
    const VERSION_TAG: u8 = 0xa0;
    // A certificate is a sequence whose first element, `tbsCertificate`, holds the fields (RFC 5280, section 4.1).
    let outer = DerElement::parse(certificate)?;
    let mut fields = DerElement::parse(outer.content)?.content;
    // The version is optional.
    if fields.first() == Some(&VERSION_TAG) {
        fields = DerElement::parse(fields)?.rest;
    }
    // Skip the serial number, the signature algorithm and the issuer.
    for _ in 0..3 {
        fields = DerElement::parse(fields)?.rest;
    }
    let validity = DerElement::parse(fields)?;
    if validity.tag != SEQUENCE_TAG {
        return None;
    }
    let not_before = DerElement::parse(validity.content)?;
    let not_after = DerElement::parse(not_before.rest)?;
    unix_seconds(not_after.tag, std::str::from_utf8(not_after.content).ok()?)
}

/// One tag-length-value element of DER, the binary encoding of certificates.
struct DerElement<'a> {
    tag: u8,
    content: &'a [u8],
    /// The input after this element.
    rest: &'a [u8],
}

impl<'a> DerElement<'a> {
    /// Parses the first element of `der`.
    fn parse(der: &'a [u8]) -> Option<Self> {
        let (&[tag, length_byte], rest) = der.split_first_chunk::<2>()?;
        let (length, rest) = if length_byte < 0x80 {
            (usize::from(length_byte), rest)
        } else {
            // In the long form, the low seven bits count the bytes of a big-endian length.
            let (length_bytes, rest) = rest.split_at_checked(usize::from(length_byte & 0x7f))?;
            if length_bytes.len() > 4 {
                return None;
            }
            (length_bytes.iter().fold(0, |length, &byte| length << 8 | usize::from(byte)), rest)
        };
        let (content, rest) = rest.split_at_checked(length)?;
        Some(Self { tag, content, rest })
    }
}

/// Converts an ASN.1 `UTCTime` (`YYMMDDhhmmssZ`, for 1950 to 2049) or `GeneralizedTime` (`YYYYMMDDhhmmssZ`).
fn unix_seconds(tag: u8, text: &str) -> Option<u64> {
    const UTC_TIME_TAG: u8 = 0x17;
    // Expand a two-digit year. Comparing the text with "50" compares its first two digits, which are the year.
    let text = match tag {
        UTC_TIME_TAG if text < "50" => format!("20{text}"),
        UTC_TIME_TAG => format!("19{text}"),
        _ => text.to_owned(),
    };
    let year = text.get(0..4)?;
    let month = text.get(4..6)?;
    let day = text.get(6..8)?;
    let hour = text.get(8..10)?;
    let minute = text.get(10..12)?;
    let second = text.get(12..14)?;
    // `WallTime` deserializes from RFC 3339, so it can do the calendar arithmetic.
    let rfc3339 = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
    let time: ratified_protocol::WallTime = serde_json::from_value(rfc3339.into()).ok()?;
    Some(time.as_unix_millis() / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_certificate_time_formats() {
        // 0x17 is the tag of `UTCTime`, and 0x18 that of `GeneralizedTime`.
        assert_eq!(unix_seconds(0x17, "270131000000Z"), Some(1_801_353_600));
        assert_eq!(unix_seconds(0x17, "700101000001Z"), Some(1));
        assert_eq!(unix_seconds(0x18, "20500101000000Z"), Some(2_524_608_000));
        assert_eq!(unix_seconds(0x17, "27013"), None);
        assert_eq!(unix_seconds(0x17, ""), None);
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
