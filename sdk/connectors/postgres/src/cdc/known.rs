//! The published tables as a position records them, and their differences from the catalog.
//!
//! The encoding and the digests are part of the stored format.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_runtime::Cause;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    catalog::{Catalog, Relation, Table},
    types::TypeId,
};

/// Names are stored only while the encoding stays within this size, since every commit carries it.
const MAX_NAMED_BYTES: usize = 32 * 1024;
/// Keeps an encoding without names within 48 KiB, which leaves space for the sink's handle in a commit's 64 KiB.
const MAX_TABLES: usize = 1500;

/// In place of a file: the stream has accounted for a new one. Only 0.2.0 writes this.
pub(super) const EXPLAINED: u32 = 0;
/// In place of a file: there is a new one, and the stream has not shown the truncation that would explain it.
pub(super) const UNEXPLAINED: u32 = 1;

pub(super) type Digest = [u8; 4];

pub(super) fn digest(value: &impl Serialize) -> Digest {
    Sha256::digest(postcard::to_stdvec(value).unwrap_or_default()).first_chunk().copied().unwrap_or_default()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Known {
    pub(super) version: Digest, // Changes when the publication is recreated or its options are set.
    pub(super) tables: BTreeMap<u32, KnownTable>, // By OID.
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownTable {
    pub(super) membership: Digest, // Changes if the table leaves and returns, or gets another filter or column list.
    pub(super) file: u32,          // The `relfilenode`, or one of the two constants above.
    /// Covers the transactions that last altered each column.
    pub(super) versions: Digest,
    /// Covers names and types. `None` for a table that is not published, or that the stream has not reached.
    pub(super) shape: Option<Digest>,
    /// Covers column numbers. `None` if the shape came from the stream, which has none.
    pub(super) numbers: Option<Digest>,
    /// Empty, like `columns`, if names did not fit.
    pub(super) name: String,
    columns: Vec<KnownColumn>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KnownColumn {
    /// Empty for an unpublished column, of which only the number is kept.
    name: String,
    type_id: TypeId,
    number: Option<u16>,
}

pub(super) fn shape(relation: &Relation) -> Digest {
    let columns: Vec<_> = relation.columns.iter().map(|column| (&column.name, column.type_id)).collect();
    digest(&(&relation.schema, &relation.name, columns))
}

impl KnownTable {
    fn joined(table: &Table) -> Self {
        let membership = digest(&table.membership);
        let versions = Self::versions_of(table);
        Self { membership, file: table.file, versions, name: table.to_string(), ..Self::default() }
    }

    pub(super) fn versions_of(table: &Table) -> Digest {
        digest(&table.published_columns().map(|column| column.version).collect::<Vec<_>>())
    }

    pub(super) fn of(table: &Table) -> Self {
        let mut known = Self::joined(table);
        if table.is_published() {
            known.shape = Some(shape(&table.relation()));
            known.numbers = Some(digest(&table.published_columns().map(|column| column.number).collect::<Vec<_>>()));
            known.columns.extend(table.columns.iter().map(|column| KnownColumn {
                name: if column.is_published { column.name.clone() } else { String::new() },
                type_id: column.type_id,
                number: Some(column.number),
            }));
        }
        known
    }

    fn has_columns_of(&self, table: &Table) -> bool {
        let other = Self::of(table);
        other.shape == self.shape && other.numbers == self.numbers
    }

    fn published(&self) -> impl Iterator<Item = &KnownColumn> {
        self.columns.iter().filter(|column| !column.name.is_empty())
    }

    fn column(&self, name: &str) -> Option<&KnownColumn> {
        self.published().find(|column| column.name == name)
    }

    /// Takes over the names and types from a relation message of the stream.
    pub(super) fn adopt(&mut self, relation: &Relation) {
        let columns = relation.columns.iter().map(|column| KnownColumn {
            name: column.name.clone(),
            type_id: column.type_id,
            number: self.column(&column.name).and_then(|old| old.number),
        });
        let unpublished = self.columns.iter().filter(|column| column.name.is_empty());
        self.columns = columns.chain(unpublished.cloned()).collect();
        self.name = format!("{}.{}", relation.schema, relation.name);
        self.shape = Some(shape(relation));
        self.numbers = None;
    }

    pub(super) fn describe_difference(&self, relation: &Relation) -> String {
        let name = format!("{}.{}", relation.schema, relation.name);
        let names: Vec<_> = relation.columns.iter().map(|column| &column.name).collect();
        let removed = self.published().filter(|column| !names.contains(&&column.name));
        let mut changes: Vec<_> =
            removed.map(|column| format!("column {:?} was dropped or renamed", column.name)).collect();
        for column in &relation.columns {
            match self.column(&column.name) {
                None => changes.push(format!("column {:?} was added", column.name)),
                Some(old) if old.type_id == column.type_id => {}
                Some(_) => changes.push(format!("column {:?} has a new type", column.name)),
            }
        }
        if self.name != name {
            changes.push(format!("it was renamed from {}", self.name));
        }
        if self.name.is_empty() || changes.is_empty() {
            changes = vec![format!("its columns are now {names:?}")];
        }
        format!("the schema of table {name} changed: {}", changes.join(", "))
    }

    /// Describes a column whose name now belongs to another column. Its values changed without any row event.
    pub(super) fn replacement(&self, now: &Self) -> Option<String> {
        let old_number = |column: &KnownColumn| self.column(&column.name)?.number;
        let is_replaced = |column: &&KnownColumn| old_number(column).is_some_and(|old| Some(old) != column.number);
        let column = match now.columns.iter().find(is_replaced) {
            Some(column) => format!("column {:?}", column.name),
            None if self.shape == now.shape && self.numbers.is_some() && self.numbers != now.numbers => {
                "a column".to_owned()
            }
            None => return None,
        };
        Some(format!("{column} of table {} was replaced by another of the same name", now.name))
    }
}

impl Known {
    pub(super) fn of(catalog: &Catalog) -> Self {
        let tables = catalog.tables.iter().map(|table| (table.oid, KnownTable::of(table))).collect();
        Self { version: digest(&catalog.version), tables }
    }

    pub(super) fn encode(&self) -> Result<Bytes, Cause> {
        if self.tables.len() > MAX_TABLES {
            return Err(Cause::new(format!(
                "the publication has {} tables and partitions, and the limit is {MAX_TABLES}; split it among several \
                 jobs",
                self.tables.len()
            )));
        }
        let named = postcard::to_stdvec(self).map_err(Cause::new)?;
        if named.len() <= MAX_NAMED_BYTES {
            return Ok(named.into());
        }
        let mut unnamed = self.clone();
        for table in unnamed.tables.values_mut() {
            table.name.clear();
            table.columns.clear();
        }
        postcard::to_stdvec(&unnamed).map(Bytes::from).map_err(Cause::new)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Cause> {
        postcard::from_bytes(bytes)
            .map_err(|error| Cause::new(format!("the stored position is damaged: {error}; {}", super::gap::START_OVER)))
    }

    pub(super) fn has_unexplained_file(&self, oid: u32) -> bool {
        self.tables.get(&oid).is_some_and(|table| table.file == UNEXPLAINED)
    }

    /// Earlier releases captured control tables. Leaving those out is no removal.
    pub(super) fn without_control_tables(mut self, catalog: &Catalog) -> Self {
        self.tables.retain(|oid, _| !catalog.control_tables.contains(oid));
        self
    }

    /// A name that has passed between this table, now called `name`, and another one.
    pub(super) fn reused_name<'a>(&'a self, oid: u32, name: &'a str, catalog: &Catalog) -> Option<&'a str> {
        let own = self.tables.get(&oid)?;
        if self.tables.iter().any(|(other, known)| *other != oid && known.shape.is_some() && known.name == name) {
            return Some(name);
        }
        let is_taken = catalog.published().any(|table| table.oid != oid && table.to_string() == own.name);
        (own.name != name && is_taken).then_some(&own.name)
    }

    /// Takes over membership and files from a reviewed catalog. Columns and names follow when the stream reaches them.
    pub(super) fn follow(&mut self, catalog: &Catalog, unexplained_files: &BTreeSet<u32>) {
        self.version = digest(&catalog.version);
        self.tables.retain(|oid, _| catalog.table(*oid).is_some());
        for table in &catalog.tables {
            let now = KnownTable::of(table);
            let known = self.tables.entry(table.oid).or_insert_with(|| KnownTable::joined(table));
            // The review has dealt with a replaced column. Forgetting the numbers keeps it from being found again.
            if known.replacement(&now).is_some() {
                known.numbers = None;
                known.columns.iter_mut().for_each(|column| column.number = None);
            }
            known.membership = now.membership;
            known.versions = now.versions;
            known.file = if unexplained_files.contains(&table.oid) { UNEXPLAINED } else { now.file };
        }
    }

    /// Notes a truncation of a published table by transaction `xid`, and returns whether that explains any file. With
    /// `is_strict`, only the files that `xid` wrote are explained. Otherwise all are if none matches, because a
    /// truncation in a subtransaction has another id. A job is strict if it can copy a table instead of stopping.
    pub(super) fn explain_files(&mut self, oid: u32, xid: Option<u32>, catalog: &Catalog, is_strict: bool) -> bool {
        let needs_match = is_strict || catalog.storage_of(oid).any(|table| Some(table.version) == xid);
        let mut has_explained = false;
        for table in catalog.storage_of(oid).filter(|table| !needs_match || Some(table.version) == xid) {
            if let Some(known) = self.tables.get_mut(&table.oid).filter(|known| known.file == UNEXPLAINED) {
                known.file = table.file;
                has_explained = true;
            }
        }
        has_explained
    }

    /// The full definitions at this position: the `recorded` ones of a mirror's history, or else the present ones, if
    /// they match its digests. Any other table gets a stub that `is_unknown`.
    pub(super) fn definitions(&self, recorded: Option<&Catalog>, present: &Catalog) -> Catalog {
        let mut tables = Vec::new();
        for (&oid, known) in &self.tables {
            let earlier = recorded.and_then(|recorded| recorded.table(oid));
            let current = present.table(oid).filter(|table| digest(&table.membership) == known.membership);
            if let Some(table) = [earlier, current].into_iter().flatten().find(|table| known.has_columns_of(table)) {
                tables.push(table.clone());
                continue;
            }
            let (schema, name) = known.name.split_once('.').or(present.table(oid).map(Table::key)).unwrap_or_default();
            let published_as = if known.shape.is_some() { oid } else { 0 }; // 0 means not published.
            let unknown = Table { oid, published_as, is_unknown: true, ..Table::default() };
            tables.push(Table { schema: schema.to_owned(), name: name.to_owned(), ..unknown });
        }
        Catalog { tables, types: recorded.unwrap_or(present).types.clone(), ..Catalog::default() }
    }
}

#[cfg(test)]
mod tests {
    use ratified_runtime::job::{decode_position, encode_position};

    use super::*;
    use crate::cdc::{CdcPosition, Lsn, catalog::Attribute};

    fn catalog(tables: u32) -> Catalog {
        let id =
            Attribute { number: 1, name: "id".into(), type_id: (23, -1), is_published: true, ..Attribute::default() };
        let table = Table { schema: "s".into(), name: "t".into(), columns: vec![id], ..Table::default() };
        let tables =
            (u32::MAX - tables..u32::MAX).map(|oid| Table { oid, published_as: oid, file: oid, ..table.clone() });
        Catalog { tables: tables.collect(), ..Catalog::default() }
    }

    #[test]
    fn the_stored_bytes_are_stable_and_a_newer_version_is_rejected() {
        let golden: &[u8] = b"\x02\x0f\n\x07version\x03\x01\n\x06system\x03\x07\n\x08timeline\x03\x01\n\x08data\
            base\x03\x05\n\x04slot\n\x04shop\n\x03lsn\x03@\n\x0blast_commit\x0e\x03\x10\r\x04\x12\x10\
            \n\x06tables\x0b-n4\x0b\x9c\x01\xfe\xff\xff\xff\x0fn4\x0b\x9c\xfe\xff\xff\xff\x0fG\xdcT\x0c\
            \x01\'\xe98>\x01\x9d\xcf\x97\xa1\x03s.t\x01\x02id\x17\x01\x01\x01\x10";
        let position = CdcPosition {
            system: 7,
            timeline: 1,
            database: 5,
            slot: "shop".into(),
            lsn: Lsn(64),
            last_commit: (Lsn(16), Some(9)),
            tables: Known::of(&catalog(1)).encode().unwrap(),
            ..CdcPosition::default()
        };
        let encoded = encode_position(&position).unwrap();
        assert!(encoded == golden, "{}", encoded.escape_ascii());
        let read: CdcPosition = decode_position(golden).unwrap();
        assert_eq!(Known::decode(&read.tables).unwrap(), Known::of(&catalog(1)));
        let newer = encode_position(&BTreeMap::from([("version".to_owned(), 2_u8)])).unwrap();
        assert!(decode_position::<CdcPosition>(&newer).unwrap_err().to_string().contains("version 2"));
    }

    #[test]
    fn the_largest_publication_fits_a_commit_and_still_shows_changes() {
        let mut largest = catalog(1500);
        let bytes = Known::of(&largest).encode().unwrap();
        assert!(bytes.len() <= 48 * 1024);
        let table = &mut largest.tables[0];
        let known = &Known::decode(&bytes).unwrap().tables[&table.oid];
        assert_eq!(known.replacement(&KnownTable::of(table)), None);
        table.columns[0].number = 2;
        assert!(known.replacement(&KnownTable::of(table)).is_some());
        table.columns[0].name = "key".into();
        assert!(known.describe_difference(&table.relation()).ends_with(r#"s.t changed: its columns are now ["key"]"#));
        assert!(Known::of(&catalog(1501)).encode().unwrap_err().to_string().contains("split it"));
    }
}
