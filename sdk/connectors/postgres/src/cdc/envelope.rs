//! Changes in Debezium's envelope, without the schema part.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_runtime::Cause;
use serde::{Serialize, Serializer, ser::Error as _};

use super::{
    Change, Lsn, Operation, Row, TableSchema,
    types::{Datum, Kind, bytea},
};

const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// A message for a keyed log such as Kafka.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The key columns as a JSON object. `None` for a truncation, or if the table has no key.
    pub key: Option<Vec<u8>>,
    /// The envelope as JSON. `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Serialize)]
struct Envelope<'a> {
    before: Option<Row<'a>>,
    after: Option<Row<'a>>,
    source: Origin<'a>,
    op: &'static str,
    ts_ms: i64,
}

#[derive(Clone, Copy, Serialize)]
struct Origin<'a> {
    connector: &'static str,
    ts_ms: i64,
    snapshot: &'static str,
    db: &'a str,
    schema: &'a str,
    table: &'a str,
    #[serde(rename = "txId")]
    xid: Option<u32>,
    lsn: Lsn,
    index: u64,
}

impl TableSchema {
    /// The topic name `prefix.schema.table`, with `_` for each character that Kafka does not allow.
    pub fn topic(&self, prefix: &str) -> String {
        format!("{prefix}.{self}").replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-'), "_")
    }
}

impl Change {
    /// The change as keyed messages. A delete is followed by a tombstone, and an update that changes the key becomes a
    /// delete, a tombstone and a create, so that log compaction keeps exactly the current rows.
    ///
    /// The key consists of the columns of the replica identity's index. Under `FULL`, it is the primary key, unless
    /// that is deferrable. Changing a table's replica identity can therefore change its keys.
    ///
    /// # Errors
    /// A value's text is not valid for its type.
    pub fn messages(&self) -> Result<Vec<Message>, Cause> {
        let envelope = self.envelope();
        let message = |key, envelope: Envelope<'_>| {
            serde_json::to_vec(&envelope).map(|value| Message { key, value: Some(value) }).map_err(Cause::new)
        };
        let old_key = key(envelope.before)?;
        let new_key = key(envelope.after)?;
        if self.operation == Operation::Alter {
            return Ok(Vec::new());
        }
        if old_key.is_none() || old_key == new_key {
            return Ok(vec![message(new_key, envelope)?]);
        }
        let delete = message(old_key.clone(), Envelope { op: "d", after: None, ..envelope })?;
        let mut messages = vec![delete, Message { key: old_key, value: None }];
        if new_key.is_some() {
            messages.push(message(new_key, Envelope { op: "c", before: None, ..envelope })?);
        }
        Ok(messages)
    }

    fn envelope(&self) -> Envelope<'_> {
        let op = match self.operation {
            Operation::Snapshot => "r",
            Operation::Insert => "c",
            Operation::Update => "u",
            Operation::Delete => "d",
            Operation::Truncate => "t",
            Operation::Alter => "m",
        };
        let source = Origin {
            connector: "postgresql",
            ts_ms: self.timestamp_ms(),
            snapshot: if self.operation == Operation::Snapshot { "true" } else { "false" },
            db: &self.table.database,
            schema: &self.table.schema,
            table: &self.table.name,
            xid: self.commit.xid,
            lsn: self.commit.lsn,
            index: self.index,
        };
        Envelope { before: self.before(), after: self.after(), source, op, ts_ms: source.ts_ms }
    }
}

fn key(row: Option<Row<'_>>) -> Result<Option<Vec<u8>>, Cause> {
    let Some(row) = row.filter(|row| row.table.columns.iter().any(|column| column.is_key)) else { return Ok(None) };
    let fields = row.columns().filter(|(column, _)| column.is_key);
    let mut json = serde_json::Serializer::new(Vec::new());
    json.collect_map(fields.map(|(column, value)| (&column.name, column.encoding.interpret(value))))
        .map_err(Cause::new)?;
    Ok(Some(json.into_inner()))
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.envelope().serialize(serializer)
    }
}

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.columns().map(|(column, value)| (&column.name, column.encoding.interpret(value))))
    }
}

impl Serialize for Datum<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_none(),
            Self::Unchanged => serializer.serialize_str(UNAVAILABLE),
            Self::Array(items) => items.serialize(serializer),
            Self::Scalar(Kind::Bool, text) => serializer.serialize_bool(text == "t"),
            Self::Scalar(Kind::Integer, text) => serializer.serialize_i64(text.parse().map_err(S::Error::custom)?),
            Self::Scalar(Kind::Float, text) => match text.parse::<f64>() {
                Ok(number) if number.is_finite() => serializer.serialize_f64(number),
                _ => serializer.serialize_str(text),
            },
            Self::Scalar(Kind::Bytes, text) => {
                serializer.serialize_str(&STANDARD.encode(bytea(text).map_err(S::Error::custom)?))
            }
            Self::Scalar(Kind::Json | Kind::Timestamp | Kind::Text, text) => serializer.serialize_str(text),
        }
    }
}
