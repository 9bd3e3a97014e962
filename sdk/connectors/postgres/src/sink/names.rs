//! The names of prepared transactions and sessions in the database, by which a later owner of the client finds them.

use std::fmt;

use ratified_runtime::{ClientName, Epoch, TxnId};
use sha2::{Digest as _, Sha256};

use crate::database::{PostgresError, require};

/// The longest name of a sink, in characters.
pub const MAX_SINK_NAME_CHARS: usize = 24;
/// PostgreSQL's `GIDSIZE` is 200, including the terminating zero byte.
const MAX_GID_BYTES: usize = 199;
const PREFIX: &str = "ratified:";
/// An SQL condition that holds under a [`session_name`]. Statements that write rows include it, because they may be
/// pipelined behind `BEGIN`: if that were cancelled, each would commit by itself.
pub(super) const IN_OWNERS_TRANSACTION: &str =
    "pg_catalog.starts_with(pg_catalog.current_setting('application_name'), 'ratified:')";
/// The characters left for the client's name after the prefix, sink, database, id and three separators.
const CLIENT_CHARS: usize = MAX_GID_BYTES - PREFIX.len() - MAX_SINK_NAME_CHARS - 10 - 36 - 3;
const HASH_CHARS: usize = 32;

/// Distinguishes one sink's transactions from another's in the same database: 1..=24 characters of `A-Z a-z 0-9 _ -`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SinkId(String);

impl SinkId {
    pub(super) fn main() -> Self {
        Self("main".to_owned())
    }

    pub(super) fn parse(name: &str) -> Result<Self, PostgresError> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
        let is_valid = (1..=MAX_SINK_NAME_CHARS).contains(&name.len()) && name.bytes().all(legal);
        require(is_valid, "the name of a sink", "1..=24 characters of A-Z a-z 0-9 _ -")?;
        Ok(Self(name.to_owned()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// The global identifier of a prepared transaction: `ratified:<sink>:<oid of the database>:<txnId>:<client>`.
///
/// It includes the database because the server keeps one list for all databases. A client name that is too long is
/// truncated. A slash, which no client name contains, and 128 bits of the SHA-256 of the full name then follow it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Gid(String);

impl Gid {
    pub(super) fn new(sink: &SinkId, database: u32, client: &ClientName, txn_id: TxnId) -> Self {
        Self(format!("{PREFIX}{}:{database}:{txn_id}:{}", sink.0, shortened(client)))
    }

    /// Returns the transaction id in an identifier, if the identifier belongs to this sink and client.
    pub(super) fn parse(text: &str, sink: &SinkId, database: u32, client: &ClientName) -> Option<TxnId> {
        let txn_id = text.split(':').nth(3)?.parse().ok()?;
        // A transaction has exactly one spelling, so compare the whole identifier.
        (Self::new(sink, database, client, txn_id).0 == text).then_some(txn_id)
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Gid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn shortened(client: &ClientName) -> String {
    let name = client.as_str();
    if name.len() <= CLIENT_CHARS {
        return name.to_owned();
    }
    let kept = name.get(..CLIENT_CHARS - 1 - HASH_CHARS).unwrap_or(name);
    format!("{kept}/{}", hash(&[name]))
}

/// The first 128 bits of the SHA-256 of these texts, as hexadecimal digits.
fn hash(texts: &[&str]) -> String {
    let mut hasher = Sha256::new();
    for text in texts {
        // The length prefix keeps different lists of texts from hashing the same bytes.
        hasher.update((text.len() as u64).to_be_bytes());
        hasher.update(text.as_bytes());
    }
    let mut hash = hex::encode(hasher.finalize());
    hash.truncate(HASH_CHARS);
    hash
}

/// The name of a control table that belongs to a target: the prefix, and 16 digits of the [`hash`].
pub(super) fn hashed_table(prefix: &str, texts: &[&str]) -> String {
    format!("{prefix}_{:.16}", hash(texts))
}

/// The application name of the sessions that write for one owner of a client:
/// `ratified:<hash of sink and client>:<epoch>`. At most 62 bytes; the server truncates names longer than 63.
pub(super) fn session_name(sink: &SinkId, client: &ClientName, epoch: Epoch) -> String {
    format!("{}{epoch}", session_prefix(sink, client))
}

pub(super) fn session_prefix(sink: &SinkId, client: &ClientName) -> String {
    format!("{PREFIX}{}:", hash(&[sink.as_str(), client.as_str()]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    fn sink(name: &str) -> SinkId {
        SinkId::parse(name).unwrap()
    }

    fn gid(name: &str, database: u32, client: &str) -> String {
        Gid::new(&sink(name), database, &client.parse().unwrap(), ID.parse().unwrap()).0
    }

    #[test]
    fn a_gid_names_sink_database_id_and_client() {
        assert_eq!(gid("main", 5, "shop.sink.3"), format!("ratified:main:5:{ID}:shop.sink.3"));
        assert_eq!(gid("main", 5, "a:b.~@-_"), format!("ratified:main:5:{ID}:a:b.~@-_"));
    }

    #[test]
    fn gids_of_the_longest_names_fit_and_stay_distinct() {
        let name = "s".repeat(24);
        let longest = "c".repeat(200);
        let gids: Vec<_> = [longest.clone(), format!("{}d", "c".repeat(199)), "c".repeat(199)]
            .iter()
            .map(|client| gid(&name, u32::MAX, client))
            .collect();
        assert_eq!(gids.iter().map(String::len).collect::<Vec<_>>(), [199, 199, 199]);
        assert_eq!(gids.iter().collect::<std::collections::BTreeSet<_>>().len(), 3);
        let client = longest.parse().unwrap();
        assert_eq!(Gid::parse(&gids[0], &sink(&name), u32::MAX, &client), Some(ID.parse().unwrap()));
        assert_eq!(Gid::parse(&gids[1], &sink(&name), u32::MAX, &client), None);
    }

    #[test]
    fn the_bound_between_whole_and_cut_clients_is_exact() {
        let fits = "c".repeat(117);
        let does_not = "c".repeat(118);
        assert!(gid("main", 5, &fits).ends_with(&format!(":{fits}")));
        let cut = gid("main", 5, &does_not);
        let (kept, hashed) = cut.rsplit_once('/').unwrap();
        assert!(kept.ends_with(&format!(":{}", "c".repeat(84))) && hashed.len() == 32, "{cut}");
    }

    #[test]
    fn only_own_gids_are_read() {
        let parse = |text: &str| Gid::parse(text, &sink("main"), 5, &"c.1".parse().unwrap());
        let own = gid("main", 5, "c.1");
        assert_eq!(parse(&own), Some(ID.parse().unwrap()));
        for foreign in [
            gid("main", 5, "c.10"),
            gid("main", 5, "c"),
            gid("main", 50, "c.1"),
            gid("other", 5, "c.1"),
            own.replace("ratified:", "Ratified:"),
            own.to_uppercase(),
            own.replace(":5:", ":05:"),
            format!("{own} "),
            "ratified:main:5".to_owned(),
            String::new(),
        ] {
            assert_eq!(parse(&foreign), None, "{foreign}");
        }
    }

    #[test]
    fn the_longest_session_name_is_not_cut_by_the_server() {
        let name = session_name(&sink(&"s".repeat(24)), &"c".repeat(200).parse().unwrap(), Epoch::new(u64::MAX));
        assert_eq!(name.len(), 62, "{name}");
    }

    #[test]
    fn sink_names_are_accepted_up_to_their_length_limit() {
        let longest = "s".repeat(24);
        for good in ["m", "main", "A_b-9", longest.as_str()] {
            assert_eq!(SinkId::parse(good).unwrap().as_str(), good);
        }
        for wrong in ["", "a:b", "a b", "ä", "a'", &"s".repeat(25)] {
            assert!(SinkId::parse(wrong).unwrap_err().to_string().starts_with("the name of a sink must be 1..=24"));
        }
    }

    proptest! {
        #[test]
        fn every_gid_is_short_and_read_back(
            client in "[A-Za-z0-9][A-Za-z0-9._:@~-]{0,199}",
            name in "[A-Za-z0-9_-]{1,24}",
            database: u32,
        ) {
            let client: ClientName = client.parse().unwrap();
            let name = sink(&name);
            let gid = Gid::new(&name, database, &client, ID.parse().unwrap());
            prop_assert!(gid.as_str().len() <= MAX_GID_BYTES);
            prop_assert_eq!(Gid::parse(gid.as_str(), &name, database, &client), Some(ID.parse().unwrap()));
        }
    }
}
