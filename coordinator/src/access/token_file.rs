//! Parses `token_file`, the TOML file that lists the callers and their permissions.
//!
//! A `[[token]]` entry identifies its caller by the SHA-256 of a token. The file never holds the token itself. A
//! `[[certificate]]` entry identifies its caller by a URI or DNS name in the client certificate.

use std::{collections::HashMap, fmt, mem, num::NonZeroU32, ops::Range, path::Path, sync::Arc};

use ratified_protocol::{CallerName, Grants, NamePattern, WallTime, hide_tokens};
use ring::digest::{SHA256, digest};
use serde::{
    Deserialize, Deserializer,
    de::{self, IntoDeserializer as _},
};
use subtle::{Choice, ConstantTimeEq as _};
use toml::{Spanned, value::Datetime};

use super::{Caller, rate_limit::RateLimit};
use crate::{config::ServerName, secure_file, secure_file::Sensitivity, tls::CertificateNames};

/// The maximum number of tokens per caller: the old and the new one during a rotation, and some spare.
const MAX_HASHES: usize = 4;
/// The maximum number of name patterns per permission and caller. A list request examines each of them.
const MAX_PATTERNS: usize = 100;

/// A SHA-256 hash. A token has 256 random bits, so its hash needs no key stretching.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Hash([u8; 32]);

impl Hash {
    fn of(token: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token).as_ref());
        Self(hash)
    }

    /// Compares in constant time. It uses 64-bit words instead of bytes, because every request pays for it.
    fn constant_time_eq(&self, other: &Self) -> bool {
        let mut is_equal = Choice::from(1);
        for (ours, theirs) in self.0.as_chunks::<8>().0.iter().zip(other.0.as_chunks::<8>().0) {
            is_equal &= u64::from_ne_bytes(*ours).ct_eq(&u64::from_ne_bytes(*theirs));
        }
        is_equal.into()
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hash(..)")
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let invalid =
            |_| de::Error::custom("must be the 64 hexadecimal digits of a token's SHA-256, never the token itself");
        hex::FromHex::from_hex(text).map(Self).map_err(invalid)
    }
}

fn deserialize_utc<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<WallTime>, D::Error> {
    let text = Datetime::deserialize(deserializer)?.to_string();
    let time = WallTime::deserialize(text.into_deserializer());
    time.map(Some).map_err(|_: de::value::Error| de::Error::custom("must be a UTC time such as 2027-01-31T00:00:00Z"))
}

/// The file as deserialized, before its entries are validated. The spans give errors their line numbers.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    token: Vec<Spanned<Entry>>,
    #[serde(default)]
    certificate: Vec<Spanned<Entry>>,
}

/// One caller. A token entry has `sha256`, and a certificate entry has `uri` or `dns`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: CallerName,
    #[serde(default)]
    sha256: Vec<Hash>,
    uri: Option<String>,
    dns: Option<ServerName>,
    #[serde(default, deserialize_with = "deserialize_utc")]
    expires: Option<WallTime>,
    requests_per_second: Option<NonZeroU32>,
    /// The clients whose transactions the caller may read.
    #[serde(default)]
    read: Vec<NamePattern>,
    /// The clients as which the caller may run transactions.
    #[serde(default)]
    write: Vec<NamePattern>,
    /// The participants that the caller may add to a transaction.
    #[serde(default)]
    enlist: Vec<NamePattern>,
    /// The participants whose decisions the caller may fetch and acknowledge.
    #[serde(default)]
    apply: Vec<NamePattern>,
    /// The clients and participants on which the caller may perform operator actions.
    #[serde(default)]
    operate: Vec<NamePattern>,
    #[serde(default)]
    metrics: bool,
    #[serde(default)]
    admin: bool,
}

#[derive(Clone, Copy)]
enum EntryKind {
    Token,
    Certificate,
}

impl Entry {
    /// Validates the fields. The error names the invalid field and the reason.
    fn check(&self, kind: EntryKind) -> Result<(), String> {
        let name_count = usize::from(self.uri.is_some()) + usize::from(self.dns.is_some());
        match kind {
            EntryKind::Token if !(1..=MAX_HASHES).contains(&self.sha256.len()) => {
                return Err(format!("sha256: takes 1..={MAX_HASHES} hashes, not {}", self.sha256.len()));
            }
            EntryKind::Token if name_count > 0 => {
                return Err("uri, dns: only allowed in a [[certificate]] entry".to_owned());
            }
            EntryKind::Certificate if name_count != 1 => return Err("requires exactly one of uri and dns".to_owned()),
            EntryKind::Certificate if !self.sha256.is_empty() => {
                return Err("sha256: only allowed in a [[token]] entry".to_owned());
            }
            EntryKind::Token | EntryKind::Certificate => {}
        }
        let patterns_by_permission = [
            ("read", &self.read),
            ("write", &self.write),
            ("enlist", &self.enlist),
            ("apply", &self.apply),
            ("operate", &self.operate),
        ];
        for (permission, patterns) in patterns_by_permission {
            if patterns.len() > MAX_PATTERNS {
                return Err(format!("{permission}: takes at most {MAX_PATTERNS} patterns, not {}", patterns.len()));
            }
        }
        Ok(())
    }

    fn into_caller(self) -> Caller {
        let rate_limit = self.requests_per_second.map(|per_second| RateLimit::new(per_second.get()));
        let Self { name, expires, read, write, enlist, apply, operate, metrics, admin, .. } = self;
        let grants = Grants { read, write, enlist, apply, operate, metrics, admin };
        Caller { name: Some(name), expires, permissions: grants.into(), rate_limit }
    }
}

/// A validated `token_file`, indexed by credential.
#[derive(Debug)]
pub(crate) struct TokenFile {
    /// The hash of the file's content, to detect changes.
    content_hash: Hash,
    /// Each value repeats its key, for the constant-time comparison.
    by_token_hash: HashMap<Hash, (Hash, Arc<Caller>)>,
    by_uri: HashMap<String, Arc<Caller>>,
    by_dns_name: HashMap<String, Arc<Caller>>,
    caller_count: usize,
}

impl TokenFile {
    /// Reads and parses the file. Returns `None` if its content is the same as that of `previous`. An error has the
    /// path, line and field. It never contains a token, even one that is in the file by mistake.
    pub(super) fn load(path: &Path, previous: Option<&Self>) -> Result<Option<Self>, String> {
        let with_path = |problem: String| format!("{}: {problem}", path.display());
        let bytes = secure_file::read(path, Sensitivity::Public).map_err(|e| with_path(e.to_string()))?;
        if previous.is_some_and(|previous| previous.content_hash == Hash::of(&bytes)) {
            return Ok(None);
        }
        Self::parse(&bytes).map(Some).map_err(with_path)
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| "the file is not valid UTF-8".to_owned())?;
        let error_at = |span: Option<Range<usize>>, field: &str, problem: &str| {
            let offset = span.map_or(0, |span| span.start);
            let line = text.get(..offset).unwrap_or_default().matches('\n').count() + 1;
            hide_tokens(&format!("line {line}: {field}: {problem}")).into_owned()
        };
        let deserializer = toml::Deserializer::parse(text).map_err(|e| error_at(e.span(), "TOML", e.message()))?;
        let document: Document = serde_path_to_error::deserialize(deserializer).map_err(|e| {
            // `Spanned` adds a private field of its own to the path, which would mean nothing to the operator.
            let field = e.path().to_string().replace(".$__serde_spanned_private_value", "");
            error_at(e.inner().span(), &field, e.inner().message())
        })?;
        // A file is briefly empty while it is overwritten. Applying that version would lock every caller out.
        if document.token.is_empty() && document.certificate.is_empty() {
            return Err("the file has no entries; add at least one [[token]] or [[certificate]]".to_owned());
        }

        let tokens = document.token.into_iter().enumerate();
        let tokens = tokens.map(|(index, entry)| (EntryKind::Token, format!("token[{index}]"), entry));
        let certificates = document.certificate.into_iter().enumerate();
        let certificates =
            certificates.map(|(index, entry)| (EntryKind::Certificate, format!("certificate[{index}]"), entry));
        let mut file = Self {
            content_hash: Hash::of(bytes),
            by_token_hash: HashMap::new(),
            by_uri: HashMap::new(),
            by_dns_name: HashMap::new(),
            caller_count: 0,
        };
        let mut labels_by_name = HashMap::new();
        for (kind, label, entry) in tokens.chain(certificates) {
            let span = entry.span();
            let entry = entry.into_inner();
            let entry_error = |reason: String| error_at(Some(span.clone()), &label, &reason);
            entry.check(kind).map_err(entry_error)?;
            if let Some(first) = labels_by_name.insert(entry.name.clone(), label.clone()) {
                return Err(entry_error(format!("name: {} is already used by {first}", entry.name)));
            }
            if let Err(field) = file.add(entry) {
                return Err(entry_error(format!("{field}: duplicate value; each may appear only once in the file")));
            }
        }
        Ok(file)
    }

    /// Indexes a caller by its credentials. The error is the name of a field whose value is already in use.
    fn add(&mut self, mut entry: Entry) -> Result<(), &'static str> {
        let hashes = mem::take(&mut entry.sha256);
        let uri = entry.uri.take();
        let dns = entry.dns.take();
        let caller = Arc::new(entry.into_caller());
        self.caller_count += 1;
        for hash in hashes {
            if self.by_token_hash.insert(hash, (hash, caller.clone())).is_some() {
                return Err("sha256");
            }
        }
        if let Some(uri) = uri
            && self.by_uri.insert(uri, caller.clone()).is_some()
        {
            return Err("uri");
        }
        if let Some(dns) = dns
            && self.by_dns_name.insert(dns.as_str().to_owned(), caller.clone()).is_some()
        {
            return Err("dns");
        }
        Ok(())
    }

    /// Returns the caller for the first of `names` that has an entry. URIs take precedence over DNS names.
    pub(super) fn caller_by_certificate(&self, names: &CertificateNames) -> Option<Arc<Caller>> {
        let uri_match = names.uris().iter().find_map(|uri| self.by_uri.get(uri));
        uri_match.or_else(|| names.dns().iter().find_map(|name| self.by_dns_name.get(name))).cloned()
    }

    /// Returns the caller that owns `token`. The time this takes reveals nothing about the stored hashes.
    pub(super) fn caller_by_token(&self, token: &[u8]) -> Option<Arc<Caller>> {
        // A miss is compared with this, so that it does the same work as a hit.
        const DUMMY_HASH: Hash = Hash([0; 32]);
        let hash = Hash::of(token);
        let entry = self.by_token_hash.get(&hash);
        let stored_hash = entry.map_or(&DUMMY_HASH, |(stored_hash, _)| stored_hash);
        let is_match = stored_hash.constant_time_eq(&hash);
        entry.filter(|_| is_match).map(|(_, caller)| caller.clone())
    }

    pub(super) const fn caller_count(&self) -> usize {
        self.caller_count
    }
}

/// Returns a token's hash in the form that the `sha256` field takes.
pub(super) fn token_hash_hex(token: &str) -> String {
    hex::encode(Hash::of(token.as_bytes()).0)
}
