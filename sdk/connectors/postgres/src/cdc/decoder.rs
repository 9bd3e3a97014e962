//! Turns `pgoutput` messages into changes.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf as _, Bytes};
use pg_walstream::{LogicalReplicationMessage as Message, LogicalReplicationParser, TupleData};
use ratified_runtime::Cause;

use super::{
    Change, Lsn, Operation, TableSchema,
    catalog::{Relation, RelationColumn},
    copy_text,
    layout::{Cell, Layout},
    record::{Commit, Text},
    span::Reread,
    wire::malformed,
};

const YEAR_2000_UNIX_MICROS: i64 = 946_684_800_000_000;
/// The two LSNs and the time that follow the tag `w` of a WAL message. A keepalive has the tag `k`.
const DATA_HEADER_BYTES: usize = 24;

pub(super) enum Event {
    /// The server has sent all transactions that committed before this LSN.
    Keepalive(Lsn),
    Begin(Commit),
    /// The end of the commit record.
    Commit(Lsn),
    Row(Change),
    Truncate(Vec<Change>),
    /// The row in this message is stored in a partition of its table. Decode the message again.
    Partition {
        root: u32,
        partition: u32,
    },
    /// The name of a type as of this transaction.
    Type(u32, String),
    /// The message needs this relation. [Define](Decoder::define) it and decode the message again.
    Undefined(Relation),
    Other,
}

/// How the rows of a relation become changes.
pub(super) struct Definition {
    pub(super) table: Arc<TableSchema>,
    pub(super) layout: Layout,
    pub(super) is_partitioned: bool,
}

enum State {
    Undefined,
    Discarded,
    Defined(Definition),
}

pub(super) struct Decoder {
    parser: LogicalReplicationParser,
    /// Each is defined on first use, because the server also describes partitions whose rows it sends under their root.
    relations: BTreeMap<u32, (Relation, State)>,
    /// The last relation described since the previous row. The server describes a partition just before its first row.
    described: Option<u32>,
    pub(super) commit: Commit,
    next_index: u64,
}

impl Decoder {
    pub(super) fn new() -> Self {
        let parser = LogicalReplicationParser::with_protocol_version(1);
        Self { parser, relations: BTreeMap::new(), described: None, commit: Commit::default(), next_index: 0 }
    }

    /// Without a definition, the relation's changes are discarded.
    pub(super) fn define(&mut self, oid: u32, definition: Option<Definition>) {
        self.relations.entry(oid).and_modify(|(_, state)| *state = definition.map_or(State::Discarded, State::Defined));
    }

    /// Called when a span begins or ends, because the definitions may differ on each side of its DDL.
    pub(super) fn forget_definitions(&mut self) {
        self.relations.values_mut().for_each(|(_, state)| *state = State::Undefined);
    }

    pub(super) fn decode(&mut self, mut data: Bytes) -> Result<Event, Cause> {
        match data.try_get_u8().map_err(malformed)? {
            b'k' => return Ok(Event::Keepalive(Lsn(data.try_get_u64().map_err(malformed)?))),
            b'w' if data.len() > DATA_HEADER_BYTES => data.advance(DATA_HEADER_BYTES),
            tag => return Err(malformed(format!("stream message {tag}"))),
        }
        let parsed = self.parser.parse_wal_message_bytes(data);
        match &parsed.as_ref().map_err(malformed)?.message {
            Message::Begin { final_lsn, timestamp, xid } => {
                let unix_micros = timestamp.saturating_add(YEAR_2000_UNIX_MICROS);
                self.commit = Commit { lsn: Lsn(*final_lsn), xid: Some(*xid), unix_micros };
                self.next_index = 0;
                Ok(Event::Begin(self.commit))
            }
            Message::Commit { end_lsn, .. } => Ok(Event::Commit(Lsn(*end_lsn))),
            Message::Insert { relation_id, tuple } => self.row(*relation_id, Operation::Insert, None, Some(tuple)),
            Message::Update { relation_id, old_tuple, new_tuple, .. } => {
                self.row(*relation_id, Operation::Update, old_tuple.as_ref(), Some(new_tuple))
            }
            Message::Delete { relation_id, old_tuple, .. } => {
                self.row(*relation_id, Operation::Delete, Some(old_tuple), None)
            }
            Message::Truncate { relation_ids, .. } => self.truncate(relation_ids),
            Message::Relation { relation_id, namespace, relation_name, replica_identity, columns } => {
                let columns = columns.iter().map(|column| RelationColumn {
                    name: column.name.to_string(),
                    type_id: (column.type_id, column.type_modifier),
                    is_identity: column.is_key(),
                });
                let relation = Relation {
                    oid: *relation_id,
                    schema: namespace.to_string(),
                    name: relation_name.to_string(),
                    has_full_identity: *replica_identity == b'f',
                    columns: columns.collect(),
                };
                // ANALYZE repeats an unchanged relation. Under a full identity, it may still have another primary key.
                let is_changed = self.relations.get(relation_id).is_none_or(|(old, _)| *old != relation);
                if is_changed || relation.has_full_identity {
                    self.relations.insert(*relation_id, (relation, State::Undefined));
                }
                self.described = Some(*relation_id);
                Ok(Event::Other)
            }
            Message::Type { type_id, namespace, type_name } => {
                let name =
                    if namespace.is_empty() { type_name.to_string() } else { format!("{namespace}.{type_name}") };
                Ok(Event::Type(*type_id, name))
            }
            Message::Origin { .. } => Ok(Event::Other),
            _ => Err(malformed("a message outside version 1 of pgoutput")),
        }
    }

    fn state(&self, oid: u32) -> Result<&(Relation, State), Cause> {
        self.relations.get(&oid).ok_or_else(|| malformed(format!("unknown relation {oid}")))
    }

    fn truncate(&mut self, oids: &[u32]) -> Result<Event, Cause> {
        self.described = None;
        let mut changes = Vec::new();
        for (oid, index) in oids.iter().zip(self.next_index..) {
            let table = match self.state(*oid)? {
                (relation, State::Undefined) => return Ok(Event::Undefined(relation.clone())),
                (_, State::Discarded) => continue,
                (_, State::Defined(definition)) => definition.table.clone(),
            };
            changes.push(Change::new(table, Operation::Truncate, self.commit, index));
        }
        self.next_index += oids.len() as u64;
        Ok(Event::Truncate(changes))
    }

    fn row(
        &mut self,
        oid: u32,
        operation: Operation,
        old: Option<&TupleData>,
        new: Option<&TupleData>,
    ) -> Result<Event, Cause> {
        if let Some(partition) = self.described.take().filter(|described| *described != oid) {
            return Ok(Event::Partition { root: oid, partition });
        }
        let definition = match self.state(oid)? {
            (relation, State::Undefined) => return Ok(Event::Undefined(relation.clone())),
            (_, State::Discarded) => return Ok(Event::Other),
            (_, State::Defined(definition)) => definition,
        };
        let mut change = Change::new(definition.table.clone(), operation, self.commit, self.next_index);
        if let Some(old) = old {
            change.before = Some(definition.line(old, None)?.0);
            // A partition may lack the full replica identity of its table, and then sends only the key.
            change.has_key_only = definition.is_partitioned
                && definition.table.has_full_identity
                && change.before().is_some_and(|row| row.has_only_key_values());
        }
        if let Some(new) = new {
            let (text, has_unchanged) = definition.line(new, old)?;
            change.after = Some(text);
            change.has_unchanged = has_unchanged;
        }
        self.next_index += 1;
        Ok(Event::Row(change))
    }
}

impl Definition {
    /// Encodes a tuple as COPY text, with unchanged values from `old`. Also returns whether one is still missing. A
    /// `Cell::Initial` is the value of a column that was added after the row was written.
    fn line(&self, tuple: &TupleData, old: Option<&TupleData>) -> Result<(Text, bool), Cause> {
        let Self { table, layout, .. } = self;
        let wrong_width = || malformed(format!("a row of table {table} has {} values", tuple.columns.len()));
        if tuple.columns.len() != layout.width {
            return Err(wrong_width());
        }
        // These enum labels may have meant another value when the row was written. `Reread` makes the source read
        // again, with a copy of the table.
        for (index, label) in &layout.ambiguous {
            let Some(value) = tuple.get_column(*index) else { continue };
            if memchr::memmem::find(value.as_bytes(), label.as_bytes()).is_some() {
                let reason = format!("table {table} uses an enum value that may have been renamed");
                return Err(Reread::of([table.oid], &reason));
            }
        }
        let mut out = Vec::with_capacity(tuple.columns.iter().map(|value| value.as_bytes().len() + 3).sum());
        let mut has_unchanged = false;
        for cell in &layout.cells {
            match cell {
                Cell::Initial(Some(text)) => copy_text::encode(text.as_bytes(), &mut out),
                Cell::Initial(None) => out.extend_from_slice(copy_text::NULL.as_bytes()),
                Cell::Sent(index) => {
                    let value = tuple.get_column(*index).ok_or_else(wrong_width)?;
                    let old = old.and_then(|old| old.get_column(*index)).filter(|old| old.data_type == b't');
                    // A value is text, null, or unchanged and therefore omitted.
                    match (value.data_type, old) {
                        (b't', _) => copy_text::encode(value.as_bytes(), &mut out),
                        (b'n', _) => out.extend_from_slice(copy_text::NULL.as_bytes()),
                        (b'u', Some(old)) => copy_text::encode(old.as_bytes(), &mut out),
                        (b'u', None) => {
                            out.extend_from_slice(copy_text::UNCHANGED.as_bytes());
                            has_unchanged = true;
                        }
                        _ => return Err(malformed("a binary value")),
                    }
                }
            }
            out.push(b'\t');
        }
        out.pop();
        Ok((Text::Owned(String::from_utf8(out).map_err(malformed)?), has_unchanged))
    }
}
