//! What a certificate says of its holder: the alternative names, never the common name, which nobody constrains.

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The names of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CertificateNames {
    uris: Vec<String>,
    dns: Vec<String>,
}

impl CertificateNames {
    /// Those of this certificate, whose chain was checked.
    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Self::default() };
        Self {
            uris: parsed.valid_uri_names().map(str::to_owned).collect(),
            dns: parsed.valid_dns_names().map(str::to_ascii_lowercase).collect(),
        }
    }

    /// Whether there is none.
    pub(crate) const fn is_empty(&self) -> bool {
        self.uris.is_empty() && self.dns.is_empty()
    }

    /// As a coordinator tells another one whose call it sends on.
    pub(crate) fn to_header_values(&self) -> impl Iterator<Item = String> {
        let uris = self.uris.iter().map(|uri| format!("uri:{uri}"));
        uris.chain(self.dns.iter().map(|name| format!("dns:{name}")))
    }

    /// The same, as it is heard. What is no name is left out.
    pub(crate) fn from_header_values<'a>(told: impl Iterator<Item = &'a str>) -> Self {
        let mut heard = Self::default();
        for name in told {
            match name.split_once(':') {
                Some(("uri", uri)) => heard.uris.push(uri.to_owned()),
                Some(("dns", name)) => heard.dns.push(name.to_owned()),
                _ => {}
            }
        }
        heard
    }

    /// Whether one of them is among these.
    pub(crate) fn has_any_of(&self, names: &[String]) -> bool {
        self.uris.iter().chain(&self.dns).any(|own| names.contains(own))
    }

    /// Its URIs.
    pub(crate) fn uris(&self) -> &[String] {
        &self.uris
    }

    /// Its DNS names, in lower case.
    pub(crate) fn dns(&self) -> &[String] {
        &self.dns
    }

    /// Whether this DNS name is one of them, or covered by one with a star for its first label.
    pub(super) fn matches_dns_name(&self, name: &str) -> bool {
        let below = name.split_once('.').map(|(_, rest)| rest);
        self.dns.iter().any(|own| own == name || own.strip_prefix("*.").is_some_and(|rest| below == Some(rest)))
    }
}

/// When a certificate ends, in seconds since the Unix epoch. `None` if it is not read: nothing but a number follows from it.
pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    const SEQUENCE: u8 = 0x30;
    const VERSION: u8 = 0xa0;
    let (_, outer, _) = element(certificate)?;
    let (_, mut rest, _) = element(outer)?;
    if rest.first() == Some(&VERSION) {
        rest = element(rest)?.2;
    }
    // Serial number, algorithm, issuer; then from when until when it holds.
    for _ in 0..3 {
        rest = element(rest)?.2;
    }
    let (tag, validity, _) = element(rest)?;
    let (_, _, until) = element(validity).filter(|_| tag == SEQUENCE)?;
    let (tag, text, _) = element(until)?;
    unix_seconds(tag, std::str::from_utf8(text).ok()?)
}

/// The first element of DER: its tag, what is in it, and what follows it.
fn element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, short], rest) = der.split_first_chunk::<2>()?;
    let (length, rest) = if short < 0x80 {
        (usize::from(short), rest)
    } else {
        let (digits, rest) =
            rest.split_at_checked(usize::from(short & 0x7f)).filter(|(digits, _)| digits.len() <= 4)?;
        (digits.iter().fold(0, |length, &digit| length << 8 | usize::from(digit)), rest)
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// `YYMMDDhhmmssZ` of this century or the last, or with all digits of the year.
fn unix_seconds(tag: u8, text: &str) -> Option<u64> {
    const UTC_TIME: u8 = 0x17;
    let text = match tag {
        UTC_TIME if text < "50" => format!("20{text}"),
        UTC_TIME => format!("19{text}"),
        _ => text.to_owned(),
    };
    let part = |from: usize, to: usize| text.get(from..to);
    let (date, time) = ((part(0, 4)?, part(4, 6)?, part(6, 8)?), (part(8, 10)?, part(10, 12)?, part(12, 14)?));
    let written = format!("{}-{}-{}T{}:{}:{}Z", date.0, date.1, date.2, time.0, time.1, time.2);
    let instant: ratified_protocol::WallTime = serde_json::from_value(written.into()).ok()?;
    Some(instant.as_unix_millis() / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_certificates_are_read() {
        assert_eq!(unix_seconds(0x17, "270131000000Z"), Some(1_801_353_600));
        assert_eq!(unix_seconds(0x17, "700101000001Z"), Some(1));
        assert_eq!(unix_seconds(0x18, "20500101000000Z"), Some(2_524_608_000));
        assert_eq!(unix_seconds(0x17, "27013"), None);
        assert_eq!(unix_seconds(0x17, ""), None);
    }

    #[test]
    fn names_are_told_to_another_coordinator_as_they_are() {
        let own = CertificateNames { uris: vec!["spiffe://a/b,c".to_owned()], dns: vec!["a.example".to_owned()] };
        let told: Vec<_> = own.to_header_values().collect();
        assert_eq!(told, ["uri:spiffe://a/b,c", "dns:a.example"]);
        assert_eq!(CertificateNames::from_header_values(told.iter().map(String::as_str)), own);
        assert!(CertificateNames::from_header_values(["", "a.example", "cn:a"].into_iter()).is_empty());
        assert!(own.has_any_of(&["a.example".to_owned()]) && !own.has_any_of(&["example".to_owned()]));
    }

    #[test]
    fn a_star_stands_for_one_label() {
        let own = CertificateNames { uris: Vec::new(), dns: vec!["a.example".to_owned(), "*.b.example".to_owned()] };
        for (name, is_own) in [
            ("a.example", true),
            ("x.a.example", false),
            ("x.b.example", true),
            ("b.example", false),
            ("x.y.b.example", false),
        ] {
            assert_eq!(own.matches_dns_name(name), is_own, "{name}");
        }
    }
}
