//! What an insert into a table checks and touches, according to the catalog.

use tokio_postgres::types::Oid;

use super::{config::Settings, table::Table};
use crate::database::{Failure, Session, row_struct, value_at};

row_struct! {
    /// The row that `catalog.sql` returns for a table.
    #[derive(Debug, Clone)]
    pub(super) struct Behaviour {
        /// The table, followed by its partitions.
        pub(super) family: Vec<Oid>,
        /// The tables at the other end of a foreign key, in either direction.
        pub(super) related: Vec<Oid>,
        /// The names of the `family`, as errors report them.
        pub(super) names: Vec<String>,
        /// The tables that its immediate foreign keys refer to.
        parents: Vec<Oid>,
        /// The tables that its insert triggers name.
        touched: Vec<Oid>,
        /// Its triggers may reach tables that they do not name.
        touches_anything: bool,
        /// Constraints on columns that no record fills.
        pub(super) unrelated_constraints: Vec<String>,
        pub(super) has_triggers: bool,
        /// It has a BEFORE row trigger other than `suppress_redundant_updates_trigger`.
        pub(super) may_skip: bool,
        /// It has `suppress_redundant_updates_trigger`, so an update that changes nothing is not counted.
        pub(super) skips_redundant_updates: bool,
        /// Every `RAISE` in its triggers directly follows a condition on `NEW`.
        pub(super) raises_on_content: bool,
        /// A BEFORE trigger may store a row elsewhere.
        pub(super) may_route: bool,
        /// Every `RETURN NULL` in its BEFORE triggers directly follows a condition on `NEW`.
        pub(super) skips_on_content: bool,
        /// A sequence records the order in which rows arrive.
        pub(super) numbers_rows: bool,
        pub(super) has_foreign_keys: bool,
        pub(super) has_unique_keys: bool,
        pub(super) has_deferrable: bool,
        /// The quoted names of constraints that are deferrable, but not deferred.
        pub(super) initially_immediate: Vec<String>,
        pub(super) has_defaults: bool,
        /// The names of some tables that inherit from it. A trigger or TimescaleDB may route rows to them.
        pub(super) children: Vec<String>,
        pub(super) has_row_security: bool,
        /// COPY ignores them.
        pub(super) has_insert_rules: bool,
        /// Partition bounds, generated columns, checks on defaults, or indexes that a value can fail.
        has_other_checks: bool,
        /// An SQL condition that holds for every row that violates a CHECK or NOT NULL constraint. Absent if the
        /// table has other constraints, or checks that call user functions, which may read earlier rows.
        violation: Option<String>,
    }
}

impl Behaviour {
    pub(super) async fn read(session: &Session, table: &Table) -> Result<Self, Failure> {
        let doing = format!("read the constraints of table {table}");
        let query = include_str!("catalog.sql");
        let row = session.query_one(&doing, query, &[&table.quoted(), &table.columns(), &table.mode.events()]).await?;
        Self::from_row(&row).map_err(|error| Failure::new(&doing, error))
    }

    /// Whether a row of this table must arrive after the rows of `other` that were emitted before it.
    pub(super) fn follows(&self, other: &Self) -> bool {
        overlap(&self.parents, &other.family) || self.triggers_reach(other) || other.triggers_reach(self)
    }

    /// Whether an update or delete in one of the tables can affect the other, possibly through cascades.
    pub(super) fn interacts_with(&self, other: &Self) -> bool {
        overlap(&self.family, &other.family) || (!self.related.is_empty() && !other.related.is_empty())
    }

    pub(super) fn refers_to_itself(&self) -> bool {
        overlap(&self.parents, &self.family)
    }

    fn triggers_reach(&self, other: &Self) -> bool {
        self.touches_anything
            || [&other.family, &other.parents, &other.touched].iter().any(|oids| overlap(&self.touched, oids))
    }

    /// A COPY filter that passes every invalid row, if the table's rows can be validated without inserting them.
    pub(super) fn screen(&self) -> Option<&str> {
        if self.rejects_more_than_stage() || self.numbers_rows { None } else { self.violation.as_deref() }
    }

    /// Whether the table can reject a row that its staging table has accepted.
    pub(super) fn rejects_more_than_stage(&self) -> bool {
        self.has_triggers
            || self.has_foreign_keys
            || self.has_unique_keys
            || self.has_row_security
            || self.has_other_checks
    }
}

fn overlap(left: &[Oid], right: &[Oid]) -> bool {
    left.iter().any(|oid| right.contains(oid))
}

/// One row per table. Every small commit plans this query, so it has few sorts. Constraints that come back in another
/// order only make the writer read the definitions again.
const FINGERPRINT: &str = "SELECT \
     concat(t::oid, ARRAY(SELECT (attname, atttypid, atttypmod) FROM pg_attribute \
                          WHERE attrelid = t AND (attname::text = ANY($2::text[]) OR $2 = '{}') ORDER BY attname)), \
     concat(ARRAY(SELECT oid FROM pg_constraint WHERE conrelid = t), \
            ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = t), \
            ARRAY(SELECT (oid, tgenabled) FROM pg_trigger WHERE tgrelid = t), \
            ARRAY(SELECT oid FROM pg_rewrite WHERE ev_class = t), \
            ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = t AND attnotnull)) \
     FROM unnest($1::text[]) AS name, to_regclass(name) AS t";

/// Changes when a target table is altered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fingerprint {
    /// The types of the filled columns.
    pub(super) types: String,
    constraints: String,
}

impl Fingerprint {
    pub(super) async fn read(session: &Session, settings: &Settings) -> Result<Self, Failure> {
        let doing = "read the definitions of the target tables";
        let tables: Vec<_> = settings.tables.iter().map(Table::quoted).collect();
        let columns: Vec<_> = settings.tables.iter().flat_map(Table::columns).collect();
        let rows = session.query(doing, FINGERPRINT, &[&tables, &columns]).await?;
        let text = |index| rows.iter().map(|row| value_at::<&str>(row, index, doing)).collect::<Result<String, _>>();
        Ok(Self { types: text(0)?, constraints: text(1)? })
    }
}
