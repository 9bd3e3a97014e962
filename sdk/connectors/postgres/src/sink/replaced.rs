//! A target table that was dropped, renamed or hidden after it had received rows. `identity` finds such tables.

use tokio_postgres::Row;

use super::table::Table;

/// A recorded table that its name no longer refers to.
#[derive(Debug)]
pub(super) struct ReplacedTable {
    pub(super) schema: String,
    pub(super) name: String,
    /// Its present schema and name, unless it was dropped.
    pub(super) renamed_to: Option<(String, String)>,
    /// The schema in which the search path now finds its name first. The table itself is unchanged.
    pub(super) hidden_by: Option<String>,
}

impl ReplacedTable {
    pub(super) fn of(row: &Row) -> Result<Self, tokio_postgres::Error> {
        let renamed_to = row.try_get::<_, Option<String>>(2)?.zip(row.try_get(3)?);
        Ok(Self { schema: row.try_get(0)?, name: row.try_get(1)?, renamed_to, hidden_by: row.try_get(4)? })
    }

    pub(super) fn describe(&self) -> String {
        let Self { schema, name, renamed_to, hidden_by } = self;
        match (hidden_by, renamed_to) {
            (Some(first), _) => format!("table {schema}.{name} was hidden by {first}.{name} in the search path"),
            (_, Some((to_schema, to_name))) => format!("table {schema}.{name} was renamed to {to_schema}.{to_name}"),
            (None, None) => format!("table {schema}.{name} was dropped or recreated"),
        }
    }

    /// Whether rows that were meant for this table would now go to another.
    pub(super) fn diverts_rows(&self, tables: &[Table]) -> bool {
        let named = tables.iter().filter(|table| table.name == self.name);
        let schemas: Vec<Option<&str>> = named.map(|table| table.schema.as_deref()).collect();
        // A name with its schema does not depend on the search path.
        if schemas.contains(&Some(&self.schema)) { self.hidden_by.is_none() } else { schemas.contains(&None) }
    }
}
