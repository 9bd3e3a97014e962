//! Position values. Queries exchange them in binary, which no session setting affects. They are stored as text,
//! converted under fixed settings that never apply to the user's query.

use std::error::Error;

use bytes::BytesMut;
use tokio_postgres::{
    Row,
    types::{FromSql, IsNull, Kind, ToSql, Type, to_sql_checked},
};

use super::{
    error::ReadError,
    query::{Query, Sql},
};
use crate::database::{Failure, Session, literal, qualified};

/// Part of the stored format.
pub(super) const FIXED_SETTINGS: &str = "SET LOCAL DateStyle = 'ISO, MDY'; SET LOCAL IntervalStyle = 'postgres'; SET \
    LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 1; SET LOCAL bytea_output = 'hex'; SET LOCAL lc_monetary = \
    'C'";

/// The values of the leading position columns; empty before the first row.
pub(super) type Key = Vec<Value>;

/// A value of any type in its wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) kind: Type,
    bytes: Vec<u8>,
}

impl FromSql<'_> for Value {
    fn from_sql(kind: &Type, bytes: &[u8]) -> Result<Self, Box<dyn Error + Send + Sync>> {
        Ok(Self { kind: kind.clone(), bytes: bytes.to_vec() })
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for Value {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Send + Sync>> {
        out.extend_from_slice(&self.bytes);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// A position column in the query's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) index: usize,
    pub(super) kind: Type,
    /// The table or view that it is taken from, unless the query computes it.
    pub(super) table: Option<u32>,
}

impl Column {
    pub(super) fn find(row: &Row, name: &str) -> Result<Self, ReadError> {
        let Some((index, column)) = row.columns().iter().enumerate().find(|(_, column)| column.name() == name) else {
            let names: Vec<_> = row.columns().iter().map(|column| column.name()).collect();
            return Err(ReadError::Refused(format!(
                "the source query has no column {name:?}; select it, or use one of {names:?} as the position"
            )));
        };
        let kind = column.type_().clone();
        if *kind.kind() == Kind::Pseudo {
            return Err(ReadError::Refused(format!(
                "position column {name:?} has type {kind}, which cannot be stored; use another column, or then_by for \
                 several"
            )));
        }
        Ok(Self { index, kind, table: column.table_oid() })
    }
}

/// The catalog name: SQL's own `character` and `bit` imply a length of one.
fn cast(kind: &Type) -> String {
    qualified(Some(kind.schema()), kind.name())
}

pub(super) fn of_first_row_or_empty(rows: &[Row]) -> Result<Key, tokio_postgres::Error> {
    let Some(row) = rows.first() else { return Ok(Key::new()) };
    (0..row.len()).map(|index| row.try_get(index)).collect()
}

/// Runs one statement under other settings, in one round trip.
pub(super) async fn under(session: &Session, settings: &str, doing: &str, sql: &Sql<'_>) -> Result<Vec<Row>, Failure> {
    let enter = format!("SAVEPOINT settings; {settings}");
    let (entered, rows, left) = futures_util::future::join3(
        session.run(doing, &enter),
        session.query_typed(doing, &sql.text, &sql.values),
        session.run(doing, "ROLLBACK TO settings; RELEASE settings"),
    )
    .await;
    entered.and(rows).and_then(|rows| left.map(|()| rows))
}

pub(super) async fn parse(session: &Session, columns: &[Column], texts: &[String]) -> Result<Key, ReadError> {
    let values =
        texts.iter().zip(columns).map(|(text, column)| format!("{}::text::{}", literal(text), cast(&column.kind)));
    let sql = Sql { text: format!("SELECT {}", values.collect::<Vec<_>>().join(", ")), values: Vec::new() };
    let rows = under(session, FIXED_SETTINGS, "convert the stored position to the column's type", &sql).await?;
    Ok(of_first_row_or_empty(&rows)?)
}

/// Converts a key to text, and checks that the text converts back to the same key.
pub(super) async fn format(session: &Session, query: &Query, key: &Key) -> Result<Vec<String>, ReadError> {
    let mut sql = Sql::default();
    let rows = key.iter().map(|value| format!("({0}::text, {0}::text::{1} = {0})", sql.bind(value), cast(&value.kind)));
    sql.text = format!("VALUES {}", rows.collect::<Vec<_>>().join(", "));
    let mut texts = Vec::new();
    let rows = under(session, FIXED_SETTINGS, "convert the position to text", &sql).await?;
    for (row, column) in rows.iter().zip(&query.columns) {
        let text: String = row.try_get(0)?;
        if row.try_get::<_, Option<bool>>(1)? != Some(true) {
            return Err(ReadError::Refused(format!(
                "position {text:?} in column {column:?} changes when it is stored as text; use a column of another type"
            )));
        }
        texts.push(text);
    }
    Ok(texts)
}
