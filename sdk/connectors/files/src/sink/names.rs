//! The names of the file sink's files (*parts*), and its configuration errors. A name includes the transaction id, so
//! that recovery can find a transaction's files by listing a directory.

use std::fmt;

use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{
    TxnContext,
    author::{NameError, Partition},
    spi::{Extension, Slot, TargetName, client_checksum},
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

const TXN_ID_CHARS: usize = 36;

/// An invalid file sink configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FileSinkError {
    /// A target name or extension is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A setting is out of range.
    #[error("{key} must be between 1 and {max}")]
    OutOfBounds {
        /// The setting.
        key: &'static str,
        /// Its maximum.
        max: usize,
    },
    /// The directory is a URL.
    #[error(
        "the file sink's directory is a URL. Pass a local path, or use ObjectStoreSink for an S3-compatible bucket"
    )]
    Url,
}

/// The path of a published file: `[<partition>/]<target>-<slot>-<txnId>-<crc32 of the client>[_<number>].<extension>`.
///
/// A transaction is identified by its client and its id together. A client's name may be too long for a file name, so
/// its checksum is used instead. If two clients had the same checksum, slot, id and target, the second commit would be
/// rejected, and no data would be lost.
///
/// The fields are declared in the order that sorts parts in output order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct PartName {
    pub(super) slot: Slot,
    pub(super) txn_id: TxnId,
    client: u32,
    pub(super) target: TargetName,
    extension: Extension,
    /// The Hive partition's directories, such as `day=2024-03-04`. Empty without partitions.
    pub(super) partition: String,
    /// The number of earlier files with the same transaction, target and partition.
    pub(super) number: u32,
}

pub(super) fn txn_dir(client: &ClientName, txn_id: TxnId) -> String {
    format!("{txn_id}-{:08x}", client_checksum(client))
}

pub(super) fn parse_txn_dir(client: &ClientName, name: &str) -> Option<TxnId> {
    name.get(..TXN_ID_CHARS)?.parse().ok().filter(|txn_id| txn_dir(client, *txn_id) == name)
}

impl PartName {
    pub(super) fn new(txn: &TxnContext, target: TargetName, extension: Extension) -> Self {
        Self {
            slot: txn.slot,
            txn_id: txn.txn_id,
            client: client_checksum(&txn.client),
            target,
            extension,
            partition: String::new(),
            number: 0,
        }
    }

    pub(super) fn belongs_to(&self, txn: &TxnContext) -> bool {
        self.txn_id == txn.txn_id && self.belongs_to_client(&txn.client)
    }

    pub(super) fn belongs_to_client(&self, client: &ClientName) -> bool {
        self.client == client_checksum(client)
    }

    /// Returns the staged file's path, relative to the client's staging directory.
    ///
    /// In some readers the glob `**` enters hidden directories, so the name must match neither `*.<extension>` nor
    /// `<target>-*`.
    pub(super) fn staged_path(&self) -> String {
        let Self { txn_id, client, partition, extension, .. } = self;
        let stem = self.stem();
        let dir = if partition.is_empty() { String::new() } else { format!("{txn_id}-{client:08x}/{partition}/") };
        format!("{dir}_{stem}_{extension}.staged")
    }

    fn stem(&self) -> String {
        let Self { slot, txn_id, client, target, number, .. } = self;
        // The first file has no number. `_` sorts after the dot of its extension, so the later files follow it.
        let number = if *number == 0 { String::new() } else { format!("_{number:05}") };
        format!("{target}-{slot:05}-{txn_id}-{client:08x}{number}")
    }

    /// Parses a path below the client's or the transaction's staging directory. Also accepts the published name, under
    /// which version 1 handles were staged.
    pub(super) fn parse_staged(text: &str) -> Option<Self> {
        let (dir, name) = text.split_at(text.rfind('/').map_or(0, |slash| slash + 1));
        let Some(hidden) = name.strip_prefix('_') else { return Self::parse(text) };
        let (stem, extension) = hidden.strip_suffix(".staged")?.rsplit_once('_')?;
        Self::parse(&format!("{dir}{stem}.{extension}"))
    }

    /// Parses the path of a published file, relative to the root. Returns `None` for any other text.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (partition, name) = text.rsplit_once('/').filter(|(dir, _)| Partition::is_path(dir)).unwrap_or(("", text));
        // Parse from the right, where every piece has a fixed form. A target may contain dashes and dots.
        let (stem, extension) = name.rsplit_once('.')?;
        let (stem, client) = stem.rsplit_once('-')?;
        let (client, number) = client.split_once('_').unwrap_or((client, "0"));
        let (stem, txn_id) = stem.split_at_checked(stem.len().checked_sub(TXN_ID_CHARS)?)?;
        let (target, slot) = stem.strip_suffix('-')?.rsplit_once('-')?;
        let name = Self {
            slot: Slot::new(slot.parse().ok()?),
            txn_id: txn_id.parse().ok()?,
            client: u32::from_str_radix(client, 16).ok()?,
            target: target.parse().ok()?,
            extension: extension.parse().ok()?,
            partition: partition.to_owned(),
            number: number.parse().ok()?,
        };
        // Accept only the canonical spelling, so that two files cannot have the same `PartName`.
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.partition.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}.{}", self.partition, self.stem(), self.extension)
    }
}

impl TryFrom<String> for PartName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).ok_or_else(|| format!("{text:?} is not the name of a file of this sink"))
    }
}

impl From<PartName> for String {
    fn from(name: PartName) -> String {
        name.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ratified_protocol::Epoch;

    use super::*;
    use ratified_runtime::spi::{MAX_EXTENSION_CHARS, MAX_TARGET_CHARS};

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    fn part(client: &str, slot: u32, target: &str) -> PartName {
        let txn = TxnContext::new(client.parse().unwrap(), ID.parse().unwrap(), Epoch::FIRST);
        PartName::new(&txn.with_slot(Slot::new(slot)), target.parse().unwrap(), "jsonl".parse().unwrap())
    }

    #[test]
    fn a_file_is_named_after_target_slot_id_and_client() {
        assert_eq!(
            part("shop.sink.3", 3, "orders").to_string(),
            format!("orders-00003-{ID}-{:08x}.jsonl", crc32fast::hash(b"shop.sink.3"))
        );
    }

    #[test]
    fn the_longest_name_fits_a_file_system() {
        let txn = TxnContext::new("c".repeat(200).parse().unwrap(), ID.parse().unwrap(), Epoch::FIRST)
            .with_slot(Slot::new(u32::MAX));
        let target = "t".repeat(MAX_TARGET_CHARS).parse().unwrap();
        let name = PartName::new(&txn, target, "x".repeat(MAX_EXTENSION_CHARS).parse().unwrap());
        assert!(name.staged_path().len() <= 255, "{}", name.staged_path().len());
        assert_eq!(PartName::parse(&name.to_string()), Some(name));
    }

    #[test]
    fn malformed_names_are_not_parsed() {
        let valid = part("c", 7, "orders").to_string();
        assert!(PartName::parse(&valid).is_some());
        for invalid in [
            String::new(),
            "README.md".to_owned(),
            format!("../{valid}"),
            format!(".{valid}"),
            valid.replace("-00007-", "-7-"),
            valid.replace("-00007-", "-+0007-"),
            valid.replace("orders-", "-"),
            valid.replace("7c3e", "4c3e"),
            valid.replace("2e3f", "2E3F"),
            valid.replace(".jsonl", ""),
        ] {
            assert_eq!(PartName::parse(&invalid), None, "{invalid}");
        }
    }

    #[test]
    fn parts_sort_by_slot_number_even_beyond_five_digits() {
        assert!(part("c", 2, "z") < part("c", 10, "a"));
        assert!(part("c", 99_999, "a") < part("c", 100_000, "a"));
    }

    proptest! {
        #[test]
        fn every_valid_name_round_trips(
            client in "[A-Za-z0-9][A-Za-z0-9._:@~-]{0,199}",
            target in "[A-Za-z0-9][A-Za-z0-9._:@~-]{0,127}",
            slot: u32,
        ) {
            let name = part(&client, slot, &target);
            prop_assert_eq!(PartName::parse_staged(&name.staged_path()), Some(name.clone()));
            prop_assert_eq!(PartName::parse(&name.to_string()), Some(name));
        }

        #[test]
        fn only_the_canonical_spelling_is_parsed(text in "\\PC{0,80}") {
            if let Some(name) = PartName::parse(&text) {
                prop_assert_eq!(name.to_string(), text);
            }
        }
    }
}
