//! The table of rights as a TOML file: hashes of tokens, never tokens.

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

/// Most hashes of one caller: the old token, the new one, and some room.
const MAX_HASHES: usize = 4;
/// Most patterns of one right of one caller: a list looks at each.
const MAX_PATTERNS: usize = 100;

/// The SHA-256 of a token. It holds 256 random bits, so that no stretching is needed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Hash([u8; 32]);

impl Hash {
    fn of(token: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, token).as_ref());
        Self(hash)
    }

    /// Whether both are the same, in a time that does not tell where they differ. By words: every call pays for it.
    fn is(&self, other: &Self) -> bool {
        let pairs = self.0.as_chunks::<8>().0.iter().zip(other.0.as_chunks::<8>().0);
        let same = pairs.map(|(ours, theirs)| u64::from_ne_bytes(*ours).ct_eq(&u64::from_ne_bytes(*theirs)));
        same.fold(Choice::from(1), |all, one| all & one).into()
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
        let mut hash = [0; 32];
        let digits = text.as_bytes().chunks_exact(2).map(|pair| std::str::from_utf8(pair).ok());
        let is_hex = text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit());
        for (byte, pair) in hash.iter_mut().zip(digits) {
            *byte = pair.and_then(|pair| u8::from_str_radix(pair, 16).ok()).unwrap_or_default();
        }
        let refusal = "must be the 64 hexadecimal digits of a token's SHA-256, never the token itself";
        if is_hex { Ok(Self(hash)) } else { Err(de::Error::custom(refusal)) }
    }
}

fn utc<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<WallTime>, D::Error> {
    let text = Datetime::deserialize(deserializer)?.to_string();
    let time = WallTime::deserialize(text.into_deserializer());
    time.map(Some).map_err(|_: de::value::Error| de::Error::custom("must be a UTC time such as 2027-01-31T00:00:00Z"))
}

/// The file as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default)]
    token: Vec<Spanned<Entry>>,
    #[serde(default)]
    certificate: Vec<Spanned<Entry>>,
}

/// A caller: a token has `sha256`, a certificate `uri` or `dns`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: CallerName,
    #[serde(default)]
    sha256: Vec<Hash>,
    uri: Option<String>,
    dns: Option<ServerName>,
    #[serde(default, deserialize_with = "utc")]
    expires: Option<WallTime>,
    requests_per_second: Option<NonZeroU32>,
    #[serde(default)]
    read: Vec<NamePattern>,
    #[serde(default)]
    write: Vec<NamePattern>,
    #[serde(default)]
    enlist: Vec<NamePattern>,
    #[serde(default)]
    apply: Vec<NamePattern>,
    #[serde(default)]
    operate: Vec<NamePattern>,
    #[serde(default)]
    metrics: bool,
    #[serde(default)]
    admin: bool,
}

/// By what a caller is known.
#[derive(Clone, Copy)]
enum Shows {
    Token,
    Certificate,
}

impl Entry {
    /// Which field is out of bounds, and why.
    fn check(&self, shows: Shows) -> Result<(), String> {
        let names = usize::from(self.uri.is_some()) + usize::from(self.dns.is_some());
        match shows {
            Shows::Token if !(1..=MAX_HASHES).contains(&self.sha256.len()) => {
                return Err(format!("sha256: takes 1..={MAX_HASHES} hashes, not {}", self.sha256.len()));
            }
            Shows::Token if names > 0 => return Err("uri, dns: only allowed in a [[certificate]] entry".to_owned()),
            Shows::Certificate if names != 1 => return Err("requires exactly one of uri and dns".to_owned()),
            Shows::Certificate if !self.sha256.is_empty() => {
                return Err("sha256: only allowed in a [[token]] entry".to_owned());
            }
            Shows::Token | Shows::Certificate => {}
        }
        let patterns = [
            ("read", &self.read),
            ("write", &self.write),
            ("enlist", &self.enlist),
            ("apply", &self.apply),
            ("operate", &self.operate),
        ];
        let too_long = patterns.into_iter().find(|(_, patterns)| patterns.len() > MAX_PATTERNS);
        too_long.map_or(Ok(()), |(right, found)| {
            Err(format!("{right}: takes at most {MAX_PATTERNS} patterns, not {}", found.len()))
        })
    }

    fn into_caller(self) -> Caller {
        let quota = self.requests_per_second.map(|per_second| RateLimit::new(per_second.get()));
        let Self { name, expires, read, write, enlist, apply, operate, metrics, admin, .. } = self;
        let grants = Grants { read, write, enlist, apply, operate, metrics, admin };
        Caller { name: Some(name), expires, permissions: grants.into(), rate_limit: quota }
    }
}

/// Who may do what.
#[derive(Debug)]
pub(crate) struct TokenFile {
    /// The hash of the text it was read from.
    text: Hash,
    tokens: HashMap<Hash, (Hash, Arc<Caller>)>,
    uris: HashMap<String, Arc<Caller>>,
    dns: HashMap<String, Arc<Caller>>,
    caller_count: usize,
}

impl TokenFile {
    /// Reads a table; `None` if the file says what the one in force was read from.
    ///
    /// # Errors
    /// What is wrong, with the file, the line and the field. It shows no token, whatever was written where.
    pub(super) fn load(path: &Path, in_force: Option<&Self>) -> Result<Option<Self>, String> {
        let in_file = |problem: String| format!("{}: {problem}", path.display());
        let bytes = secure_file::read(path, Sensitivity::Public).map_err(|e| in_file(e.to_string()))?;
        if in_force.is_some_and(|table| table.text == Hash::of(&bytes)) {
            return Ok(None);
        }
        Self::parse(&bytes).map(Some).map_err(in_file)
    }

    /// Reads the text of a table.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| "the file is not valid UTF-8".to_owned())?;
        let problem = |span: Option<Range<usize>>, field: &str, problem: &str| {
            let line = text.get(..span.map_or(0, |span| span.start)).unwrap_or_default().matches('\n').count() + 1;
            hide_tokens(&format!("line {line}: {field}: {problem}")).into_owned()
        };
        let written = toml::Deserializer::parse(text).map_err(|e| problem(e.span(), "TOML", e.message()))?;
        let written: Written = serde_path_to_error::deserialize(written).map_err(|e| {
            let field = e.path().to_string().replace(".$__serde_spanned_private_value", "");
            problem(e.inner().span(), &field, e.inner().message())
        })?;
        // A file that is being written anew is empty for a moment.
        if written.token.is_empty() && written.certificate.is_empty() {
            return Err("the file has no entries; add at least one [[token]] or [[certificate]]".to_owned());
        }
        let (tokens, certificates) = (written.token.into_iter(), written.certificate.into_iter());
        let tokens = tokens.enumerate().map(|(index, entry)| (Shows::Token, format!("token[{index}]"), entry));
        let certificates = certificates.enumerate();
        let certificates =
            certificates.map(|(index, entry)| (Shows::Certificate, format!("certificate[{index}]"), entry));
        let (tokens_of, uris, dns) = Default::default();
        let mut table = Self { text: Hash::of(bytes), tokens: tokens_of, uris, dns, caller_count: 0 };
        let mut names = HashMap::new();
        for (shows, at, entry) in tokens.chain(certificates) {
            let (span, entry) = (entry.span(), entry.into_inner());
            let refuse = |why: String| problem(Some(span.clone()), &at, &why);
            entry.check(shows).map_err(refuse)?;
            if let Some(first) = names.insert(entry.name.clone(), at.clone()) {
                return Err(refuse(format!("name: {} is already used by {first}", entry.name)));
            }
            table
                .add(entry)
                .map_err(|field| refuse(format!("{field}: duplicate value; each may appear only once in the file")))?;
        }
        Ok(table)
    }

    /// Adds a caller. The error is the field by which another one is known.
    fn add(&mut self, mut entry: Entry) -> Result<(), &'static str> {
        let (hashes, uri, dns) = (mem::take(&mut entry.sha256), entry.uri.take(), entry.dns.take());
        let caller = Arc::new(entry.into_caller());
        self.caller_count += 1;
        for hash in hashes {
            if self.tokens.insert(hash, (hash, caller.clone())).is_some() {
                return Err("sha256");
            }
        }
        if uri.is_some_and(|uri| self.uris.insert(uri, caller.clone()).is_some()) {
            return Err("uri");
        }
        if dns.is_some_and(|dns| self.dns.insert(dns.as_str().to_owned(), caller.clone()).is_some()) {
            return Err("dns");
        }
        Ok(())
    }

    /// Whose certificate this is: its first name that the table has, URIs before DNS names.
    pub(super) fn caller_by_certificate(&self, presented: &CertificateNames) -> Option<Arc<Caller>> {
        let by_uri = presented.uris().iter().find_map(|uri| self.uris.get(uri));
        by_uri.or_else(|| presented.dns().iter().find_map(|name| self.dns.get(name))).cloned()
    }

    /// Whose token this is. How long that takes tells nothing about the hashes that are kept.
    pub(super) fn caller_by_token(&self, token: &[u8]) -> Option<Arc<Caller>> {
        const NOBODY: Hash = Hash([0; 32]);
        let hash = Hash::of(token);
        let found = self.tokens.get(&hash);
        let known = found.map_or(&NOBODY, |(known, _)| known);
        let is_known = known.is(&hash);
        found.filter(|_| is_known).map(|(_, caller)| caller.clone())
    }

    /// How many callers are named.
    pub(super) const fn caller_count(&self) -> usize {
        self.caller_count
    }
}

/// The hash of a token as the table has it.
pub(super) fn token_hash_hex(token: &str) -> String {
    Hash::of(token.as_bytes()).0.iter().map(|byte| format!("{byte:02x}")).collect()
}
