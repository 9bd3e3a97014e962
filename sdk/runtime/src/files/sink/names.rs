//! Names of files: parsed once, formatted in one place.

use std::fmt;

use ratified_protocol::{ClientName, TxnId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::connector::{
    Slot, TxnContext,
    author::{Extension, NameError, Partition, TargetName, client_checksum},
};

const TXN_ID_CHARS: usize = 36;

/// An invalid file sink configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FileSinkError {
    /// A target name or extension is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// No longer returned.
    #[deprecated(since = "0.2.0", note = "reported as `Name`")]
    #[error("invalid target name; use 1 to 128 characters of A-Z a-z 0-9 . _ : @ ~ -")]
    Target,
    /// No longer returned.
    #[deprecated(since = "0.2.0", note = "reported as `Name`")]
    #[error("invalid file extension; use 1 to 16 letters and digits")]
    Extension,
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
/// Only client and id together name a transaction, and a client's name may be too long for a file name; so its checksum
/// stands for it. Two clients that share checksum, slot, id and target would meet in a refused commit, not in lost data.
/// The order is that of the output.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct PartName {
    pub(super) slot: Slot,
    pub(super) txn_id: TxnId,
    client: u32,
    pub(super) target: TargetName,
    extension: Extension,
    /// Empty without partitions.
    pub(super) partition: String,
    /// Counts the files that were rolled before this one.
    pub(super) number: u32,
}

/// The directory in which a transaction stages its partitions.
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
        self.txn_id == txn.txn_id && self.is_of(&txn.client)
    }

    pub(super) fn is_of(&self, client: &ClientName) -> bool {
        self.client == client_checksum(client)
    }

    /// The name while staged. Some readers' `**` enters hidden directories, so it must match neither `*.<extension>` nor
    /// `<target>-*`.
    pub(super) fn staged(&self) -> String {
        let (stem, Self { txn_id, client, partition, extension, .. }) = (self.stem(), self);
        let dir = if partition.is_empty() { String::new() } else { format!("{txn_id}-{client:08x}/{partition}/") };
        format!("{dir}_{stem}_{extension}.staged")
    }

    fn stem(&self) -> String {
        let Self { slot, txn_id, client, target, number, .. } = self;
        // `_` sorts after the dot of the first file.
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

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (partition, name) = text.rsplit_once('/').filter(|(dir, _)| Partition::is_path(dir)).unwrap_or(("", text));
        // From the right, where every piece has a known form; a target may hold dashes and dots.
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
        // One name has one spelling.
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.partition.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}.{}", self.partition, self.stem(), self.extension)
    }
}

/// A text that is not the name of a part.
#[derive(Debug, Error)]
#[error("{0:?} is not the name of a file of this sink")]
pub(super) struct NotAPart(String);

impl TryFrom<String> for PartName {
    type Error = NotAPart;
    fn try_from(text: String) -> Result<Self, NotAPart> {
        Self::parse(&text).ok_or(NotAPart(text))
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
    use crate::connector::author::{MAX_EXTENSION_CHARS, MAX_TARGET_CHARS};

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
        assert!(name.staged().len() <= 255, "{}", name.staged().len());
        assert_eq!(PartName::parse(&name.to_string()), Some(name));
    }

    #[test]
    fn other_names_are_no_parts() {
        let good = part("c", 7, "orders").to_string();
        assert!(PartName::parse(&good).is_some());
        for wrong in [
            String::new(),
            "README.md".to_owned(),
            format!("../{good}"),
            format!(".{good}"),
            good.replace("-00007-", "-7-"),
            good.replace("-00007-", "-+0007-"),
            good.replace("orders-", "-"),
            good.replace("7c3e", "4c3e"),
            good.replace("2e3f", "2E3F"),
            good.replace(".jsonl", ""),
        ] {
            assert_eq!(PartName::parse(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn parts_are_ordered_by_slot_and_id_also_past_the_padding() {
        assert!(part("c", 2, "z") < part("c", 10, "a"));
        assert!(part("c", 99_999, "a") < part("c", 100_000, "a"));
    }

    proptest! {
        #[test]
        fn every_legal_name_is_read_back(
            client in "[A-Za-z0-9][A-Za-z0-9._:@~-]{0,199}",
            target in "[A-Za-z0-9][A-Za-z0-9._:@~-]{0,127}",
            slot: u32,
        ) {
            let name = part(&client, slot, &target);
            prop_assert_eq!(PartName::parse_staged(&name.staged()), Some(name.clone()));
            prop_assert_eq!(PartName::parse(&name.to_string()), Some(name));
        }

        #[test]
        fn no_text_is_read_as_a_part_that_is_spelt_differently(text in "\\PC{0,80}") {
            if let Some(name) = PartName::parse(&text) {
                prop_assert_eq!(name.to_string(), text);
            }
        }
    }
}
