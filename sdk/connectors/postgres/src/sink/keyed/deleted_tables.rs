//! Finds the table of deleted keys that belongs to a target.
//!
//! A new table is named after the target's OID, so it follows a rename, and a recreated target gets another. A dump and
//! restore changes all OIDs. Each table therefore has a link, a [note](crate::sink::notes) that also names the target.

use serde::{Deserialize, Serialize};
use tokio_postgres::Row;

use crate::{
    database::{Failure, Session, literal, qualified, value_at},
    sink::{config::Settings, names::hashed_table, notes, table::Table},
};

const DOING: &str = "find the table of deleted keys";
/// The `sink` of the links. Their `client` is the table's name.
const LINKS: &str = "deleted:";
const COMMENT: &str = "deleted keys of ";
/// 0.4.0 wrote this comment, and no link.
const UNLINKED_COMMENT: &str = "keys that ratified has deleted from ";

const TARGET: &str = "SELECT nspname::text, relname::text, c.oid || ' ' || numbers, names, quote_ident(current_user), \
    relkind = 'p' OR pg_relation_size(c.oid) > 0 \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, \
    LATERAL (SELECT string_agg(attnum::text, ' ' ORDER BY attnum), array_agg(attname::text ORDER BY attnum) \
             FROM pg_attribute WHERE attrelid = c.oid AND attname::text = ANY ($2::text[])) a (numbers, names) \
    WHERE c.oid = to_regclass($1) AND numbers IS NOT NULL";
/// An expression for the identity of the table `c`, which a restore changes.
const ORIGIN: &str = "(SELECT oid FROM pg_database WHERE datname = current_database()) || ' ' || c.oid";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Target {
    /// Quoted, with its schema.
    name: String,
    /// The key and the version, in the table's order.
    columns: Vec<String>,
    /// Its OID and the numbers of those columns.
    identity: String,
}

impl Target {
    fn has_names_of(&self, other: &Self) -> bool {
        self.name == other.name && self.columns == other.columns
    }
}

#[derive(Debug, Clone, Deserialize)]
struct Link {
    target: Target,
    origin: String,
}

#[derive(Debug, Clone)]
struct ExistingTable {
    name: String,
    origin: String,
    comment: String,
    /// Without the last, which is the expiry.
    columns: Vec<String>,
    link: Option<Link>,
}

impl ExistingTable {
    fn of(row: &Row) -> Result<Self, tokio_postgres::Error> {
        let mut columns: Vec<String> = row.try_get(3)?;
        columns.pop();
        let link = row.try_get::<_, Option<&str>>(4)?.and_then(|json| serde_json::from_str(json).ok());
        Ok(Self { name: row.try_get(0)?, origin: row.try_get(1)?, comment: row.try_get(2)?, columns, link })
    }

    fn is_restored(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.origin != self.origin)
    }

    fn is_linked(&self, is_wanted: impl Fn(&Target) -> bool) -> bool {
        self.link.as_ref().is_some_and(|link| is_wanted(&link.target))
    }
}

/// A target, and the tables that may belong to it.
pub(super) struct Lookup {
    target: Target,
    has_rows: bool,
    candidates: Vec<ExistingTable>,
    /// Quoted.
    pub(super) role: String,
}

impl Lookup {
    /// `None` if the target or its columns do not exist.
    pub(super) async fn run(session: &Session, settings: &Settings, table: &Table) -> Result<Option<Self>, Failure> {
        let Some(row) = session.query_opt(DOING, TARGET, &[&table.quoted(), &table.delete_columns()]).await? else {
            return Ok(None);
        };
        let query = format!(
            "SELECT relname::text, {ORIGIN}, coalesce(obj_description(c.oid, 'pg_class'), ''), \
             ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum), \
             (SELECT parts FROM {} WHERE sink = '{LINKS}' AND client = relname::text COLLATE \"C\") \
             FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
             WHERE nspname::text = $1 AND relkind = 'r' AND starts_with(relname::text, 'deleted_') ORDER BY c.oid DESC",
            settings.own("staged")
        );
        let candidates = session.query(DOING, &query, &[&settings.schema]).await?;
        let candidates = candidates.iter().map(ExistingTable::of).collect::<Result<_, _>>();
        let candidates = candidates.map_err(|error| Failure::new(DOING, error))?;
        let name = qualified(Some(value_at(&row, 0, DOING)?), value_at(&row, 1, DOING)?);
        let target = Target { name, identity: value_at(&row, 2, DOING)?, columns: value_at(&row, 3, DOING)? };
        Ok(Some(Self { target, candidates, role: value_at(&row, 4, DOING)?, has_rows: value_at(&row, 5, DOING)? }))
    }

    pub(super) fn columns(&self) -> &[String] {
        &self.target.columns
    }

    pub(super) fn comment(&self) -> String {
        format!("{COMMENT}{}", self.target.name)
    }

    /// The bare name of the table, which may not exist yet.
    pub(super) fn name(&self) -> String {
        if let Some(found) = self.existing() {
            return found.name.clone();
        }
        // After a restore, the table of another target can have this target's name.
        let mut name = name_of(&self.target.identity);
        while self.candidates.iter().any(|other| other.name == name) {
            name = name_of(&name);
        }
        name
    }

    pub(super) fn has_table_of_0_4(&self) -> bool {
        self.existing().is_some_and(|found| found.comment.starts_with(UNLINKED_COMMENT))
    }

    fn existing(&self) -> Option<&ExistingTable> {
        let Self { target, candidates, .. } = self;
        let own_name = name_of(&target.identity);
        let is_named = |one: &ExistingTable| one.is_linked(|linked| linked.has_names_of(target));
        let is_described = |one: &ExistingTable| {
            [COMMENT, UNLINKED_COMMENT].iter().any(|start| one.comment.strip_prefix(start) == Some(&target.name))
        };
        // An empty target is more likely recreated than restored.
        let may_be_restored = self.has_rows && !candidates.iter().any(is_named);
        // The first rule that any table meets decides.
        let rules: [&dyn Fn(&ExistingTable) -> bool; 5] = [
            // A link holds by OID, and after a restore by name.
            &|one| !one.is_restored() && one.is_linked(|linked| linked.identity == target.identity),
            &|one| one.is_restored() && is_named(one),
            // A table without a link is known by its name, its comment or both.
            &|one| one.link.is_none() && one.name == own_name && is_described(one),
            &|one| one.link.is_none() && may_be_restored && is_described(one) && one.columns == target.columns,
            &|one| one.link.is_none() && one.name == own_name,
        ];
        rules.iter().find_map(|rule| candidates.iter().find(|one| rule(one)))
    }

    /// Links the table to the target once it exists, and removes the links of the target's earlier tables.
    pub(super) async fn link(&self, session: &Session, settings: &Settings) -> Result<(), Failure> {
        if self.existing().is_some_and(|found| !found.is_restored() && found.is_linked(|linked| *linked == self.target))
        {
            return Ok(());
        }
        let name = self.name();
        let earlier = self.candidates.iter().filter(|one| one.is_linked(|linked| linked.has_names_of(&self.target)));
        let replaced: Vec<_> = earlier.map(|one| one.name.as_str()).chain([name.as_str()]).collect();
        let link = format!(
            "(SELECT jsonb_build_object('target', {}::jsonb, 'origin', {ORIGIN})::text FROM pg_class c WHERE c.oid = \
             {}::regclass)",
            literal(&serde_json::json!(self.target).to_string()),
            literal(&settings.own(&name))
        );
        session.run(DOING, &notes::replace(settings, LINKS, &replaced, &name, &link)).await
    }
}

fn name_of(identity: &str) -> String {
    hashed_table("deleted", &[identity])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str, oid: &str) -> Target {
        Target { name: name.to_owned(), columns: vec!["id".to_owned(), "v".to_owned()], identity: oid.to_owned() }
    }

    fn unlinked(of: &Target) -> ExistingTable {
        let comment = format!("{UNLINKED_COMMENT}{}", of.name);
        let name = name_of(&of.identity);
        ExistingTable { name, origin: "now".into(), comment, columns: of.columns.clone(), link: None }
    }

    fn linked(of: &Target, origin: &str) -> ExistingTable {
        ExistingTable { link: Some(Link { target: of.clone(), origin: origin.to_owned() }), ..unlinked(of) }
    }

    fn chosen(target: Target, has_rows: bool, candidates: &[ExistingTable]) -> String {
        Lookup { target, has_rows, candidates: candidates.to_vec(), role: String::new() }.name()
    }

    #[test]
    fn a_renamed_or_restored_target_keeps_its_table_and_a_recreated_one_does_not() {
        let orders = target("orders", "1");
        for table in [linked(&orders, "now"), unlinked(&orders)] {
            assert_eq!(chosen(target("sales", "1"), true, &[table]), name_of("1"));
        }
        assert_eq!(chosen(target("orders", "2"), false, &[linked(&orders, "before")]), name_of("1"));
        assert_eq!(chosen(target("orders", "2"), true, &[unlinked(&orders)]), name_of("1"));
        assert_eq!(chosen(target("orders", "2"), true, &[linked(&orders, "now")]), name_of("2"));
        assert_eq!(chosen(target("orders", "2"), false, &[unlinked(&orders)]), name_of("2"));
    }

    #[test]
    fn targets_that_swap_their_oids_in_a_restore_keep_their_own_tables() {
        let orders = target("orders", "1");
        let refunds = target("refunds", "2");
        for tables in [[linked(&orders, "before"), linked(&refunds, "before")], [unlinked(&orders), unlinked(&refunds)]]
        {
            assert_eq!(chosen(target("orders", "2"), true, &tables), name_of("1"));
            assert_eq!(chosen(target("refunds", "1"), true, &tables), name_of("2"));
        }
        assert_ne!(chosen(target("added", "1"), true, &[linked(&orders, "before")]), name_of("1"));
    }
}
