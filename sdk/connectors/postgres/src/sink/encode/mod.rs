//! Turns a record into a row, and chooses its target.

#[cfg(feature = "arrow")]
mod batches;
pub(super) mod exact;
mod fields;
mod layouts;
mod placeholder;
mod value;

use std::{any::Any, sync::Arc};

use ratified_runtime::{Cause, ErrorScope, RecordSize, SinkError, author::json_content, job::DeadLetter};
use serde::Serialize;

pub(super) use self::value::Problem;
use self::{fields::Fields, layouts::Layouts};
use super::{
    columns::Column,
    config::Settings,
    fault::Fault,
    new_columns::NewFields,
    row::{CopyRow, PgRecord, RowError},
    table::{Mode, Table},
    targets::{Targets, no_such_table},
    text,
};
use crate::database::Session;

const NO_KEY: &str = "delete_when matches it, but the table has no key; set one with Table::upsert";

type Predicate<R> = Arc<dyn Fn(&R) -> bool + Send + Sync>;
type Route<R> = Box<dyn Fn(&R) -> &str + Send + Sync>;
/// Takes the index of a row of the record.
type FillByName<R> = fn(&R, usize, &mut Fields) -> Result<(), Problem>;
type Fill<R> = fn(&R, &mut CopyRow<'_>) -> Result<(), Cause>;

/// Measures a record that consists of several rows.
pub(super) struct Batches<R> {
    rows: fn(&R) -> usize,
    pub(super) size: fn(&R) -> RecordSize,
}

enum Format<R> {
    ByPosition { table: fn(&R) -> usize, fill: Fill<R> },
    ByName(FillByName<R>),
}

/// The part of a sink's configuration that depends on the record type.
pub(super) struct Mapping<R> {
    format: Format<R>,
    /// Names the table of a serde record, if the sink has several.
    route: Option<Route<R>>,
    pub(super) is_delete: Option<Predicate<R>>,
    /// `None` if each record is one row.
    pub(super) batches: Option<Batches<R>>,
    /// Shows a record in a dead letter.
    pub(super) content: fn(&R) -> Option<Vec<u8>>,
}

impl<R: PgRecord> Mapping<R> {
    pub(super) fn by_position() -> Self {
        let content = |record: &R| {
            let mut row = Vec::new();
            record.fill(&mut CopyRow::new(&mut row)).ok().map(|()| row)
        };
        Self::new(Format::ByPosition { table: R::table, fill: R::fill }, content)
    }
}

impl<R: Serialize> Mapping<R> {
    pub(super) fn by_name() -> Self {
        Self::new(Format::ByName(|record, _, fields| record.serialize(fields)), json_content)
    }

    pub(super) fn routed(route: Route<R>) -> Self {
        Self { route: Some(route), ..Self::by_name() }
    }
}

impl<R> Mapping<R> {
    fn new(format: Format<R>, content: fn(&R) -> Option<Vec<u8>>) -> Self {
        Self { format, route: None, is_delete: None, batches: None, content }
    }

    pub(super) fn is_by_name(&self) -> bool {
        matches!(self.format, Format::ByName(_))
    }
}

pub(super) struct Encoder<R> {
    pub(super) mapping: Arc<Mapping<R>>,
    /// One entry per target: the configured tables, their deletes, and then each set of fields that records have had.
    pub(super) tables: Vec<Table>,
    /// For each configured table, the target of its deletes.
    deletes: Vec<Option<usize>>,
    /// For each configured table, its name as a route returns it.
    names: Vec<String>,
    /// The table of the last record.
    current: TableState,
    /// The other tables. The place of the current one holds a default.
    parked: Vec<TableState>,
}

/// What the encoder has learnt about the records of one configured table.
#[derive(Default)]
struct TableState {
    index: usize,
    fields: Fields,
    layouts: Layouts,
}

impl<R: 'static> Encoder<R> {
    /// Checks the tables as far as is possible without a record.
    pub(super) async fn open(
        session: &Session,
        settings: &Settings,
        mapping: Arc<Mapping<R>>,
    ) -> Result<(Self, Arc<Targets>), SinkError> {
        let mut tables = settings.tables.clone();
        let mut deletes = Vec::new();
        for table in &settings.tables {
            if mapping.is_delete.is_some() && table.is_keyed() {
                deletes.push(Some(tables.len()));
                tables.push(Table { mode: Mode::Delete, columns: table.delete_columns(), ..table.clone() });
            } else {
                deletes.push(None);
            }
        }
        let mut targets = Targets::find(session, settings, &tables).await?;
        let mut parked = Vec::new();
        let tables_by_name = if mapping.is_by_name() { settings.tables.as_slice() } else { &[] };
        for (index, table) in tables_by_name.iter().enumerate() {
            let mut columns = Column::read_all(session, table).await?;
            if settings.coerces_values {
                columns.iter_mut().for_each(|column| column.coercion = exact::Coercion::None);
            }
            let fields = Fields::new(columns, table.delete_columns(), settings.unknown_fields);
            parked.push(TableState { index, fields, layouts: Layouts::default() });
        }
        let current = parked.first_mut().map(std::mem::take).unwrap_or_default();
        let names = settings.tables.iter().map(Table::unquoted).collect();
        let mut encoder = Self { mapping, tables, deletes, names, current, parked };
        // The first dead letter may be months away, so its table is checked with a sample.
        if let Some(sample) = (&DeadLetter::new("", "", "") as &dyn Any).downcast_ref() {
            encoder.encode(sample, 0).map_err(|fault| fault.error.with_scope(ErrorScope::Sink))?;
        }
        targets.extend(session, settings, &encoder.tables).await?;
        Ok((encoder, Arc::new(targets)))
    }

    /// Fails if these records show that their type does not fit its table. Returns whether their fields are fixed.
    pub(super) fn check_type(&mut self, sample: &[R]) -> Result<bool, SinkError> {
        if !self.mapping.is_by_name() || self.mapping.batches.is_some() {
            return Ok(false);
        }
        for record in sample {
            match self.encode(record, 0) {
                _ if self.current.fields.may_vary => return Ok(false),
                Err(fault) if fault.error.scope() == ErrorScope::Sink => return Err(fault.error),
                _ => {}
            }
        }
        Ok(true)
    }

    /// The fields without a column that records have had since the last call, by the index of their table.
    pub(super) fn take_new_fields(&mut self) -> Option<Vec<(usize, NewFields)>> {
        let states = self.parked.iter_mut().chain([&mut self.current]);
        let taken = states.map(|state| (state.index, std::mem::take(&mut state.fields.new_fields)));
        let taken: Vec<_> = taken.filter(|(_, fields)| !fields.is_empty()).collect();
        if taken.is_empty() { None } else { Some(taken) }
    }

    /// The index of the table to which the last record was routed.
    pub(super) fn table(&self) -> usize {
        self.current.index
    }

    /// The last encoded row, without line end.
    pub(super) fn row(&self) -> &[u8] {
        &self.current.fields.row
    }

    #[inline]
    pub(super) fn rows(&self, record: &R) -> usize {
        self.mapping.batches.as_ref().map_or(1, |batches| (batches.rows)(record))
    }

    /// Encodes one of a record's rows, and returns the index of its target.
    #[inline]
    pub(super) fn encode(&mut self, record: &R, row: usize) -> Result<usize, Fault> {
        let is_delete = self.mapping.is_delete.as_ref().is_some_and(|is_delete| is_delete(record));
        if self.mapping.route.is_some() {
            self.route(record, is_delete)?;
        }
        self.current.fields.start(is_delete);
        let target = match self.mapping.format {
            Format::ByPosition { table, fill } => {
                let table = table(record);
                self.fill(table, |row| fill(record, row))?;
                if is_delete { self.keep_key(table)? } else { table }
            }
            Format::ByName(fill) => {
                self.fill_by_name(fill, record, row).map_err(|problem| self.fault(self.current.index, problem))?
            }
        };
        if is_delete && text::cells(self.row()).any(|cell| cell == text::NULL) {
            return Err(self.fault(target, Problem::Invalid("the key or version of a delete is NULL".to_owned())));
        }
        // An upsert with Debezium's placeholder for an unchanged value gets a target that keeps that column.
        Ok(placeholder::keep_unchanged(&mut self.current.fields.row, target, &mut self.tables))
    }

    /// Returns the target for the fields that the record has.
    #[inline]
    fn fill_by_name(&mut self, fill: FillByName<R>, record: &R, row: usize) -> Result<usize, Problem> {
        let TableState { index, fields, layouts } = &mut self.current;
        fill(record, row, fields).inspect_err(|_| fields.new_fields.forget_record())?;
        if let Some(letter) = (record as &dyn Any).downcast_ref::<DeadLetter>() {
            fields.add_job(letter.job())?;
        }
        layouts.arrange(*index, fields, &mut self.tables)
    }

    /// Makes the record's table the current one.
    fn route(&mut self, record: &R, is_delete: bool) -> Result<(), Fault> {
        let Some(name) = self.mapping.route.as_ref().map(|route| route(record)) else { return Ok(()) };
        let Some(index) = self.names.iter().position(|known| known == name) else {
            let why = format!("the record is routed to table {name:?}, but the sink only has {:?}", self.names);
            return Err(SinkError::invalid_record(why).into());
        };
        if index != self.current.index {
            let next = self.parked.get_mut(index).map(std::mem::take).unwrap_or_default();
            let previous = std::mem::replace(&mut self.current, next);
            if let Some(place) = self.parked.get_mut(previous.index) {
                *place = previous;
            }
        }
        if is_delete && self.deletes.get(index) == Some(&None) {
            return Err(self.fault(index, Problem::Mismatch(NO_KEY.to_owned())));
        }
        Ok(())
    }

    fn fill(&mut self, index: usize, fill: impl FnOnce(&mut CopyRow<'_>) -> Result<(), Cause>) -> Result<(), Fault> {
        let configured = self.deletes.len();
        let table = self.tables.get(index).filter(|_| index < configured);
        let table = table.ok_or_else(|| no_such_table(index, configured))?;
        let mut row = CopyRow::new(&mut self.current.fields.row);
        fill(&mut row).map_err(|cause| SinkError::invalid_record(format!("a row for {table}: {cause}")))?;
        row.end(table.columns.len()).map_err(|why| {
            let error = SinkError::invalid_record(format!("a row for {table}: {why}"));
            // A wrong width counts as the record's fault only if the table accepts another row.
            if matches!(why, RowError::Width { .. }) { Fault::ambiguous(error, index) } else { error.into() }
        })
    }

    /// Reduces the row to its key, and returns the target of the table's deletes.
    fn keep_key(&mut self, index: usize) -> Result<usize, Fault> {
        let (Some(table), Some(Some(target))) = (self.tables.get(index), self.deletes.get(index)) else {
            return Err(self.fault(index, Problem::Mismatch(NO_KEY.to_owned())));
        };
        self.current.fields.row = text::project(self.row(), &table.delete_indexes());
        Ok(*target)
    }

    #[cold]
    fn fault(&self, index: usize, problem: Problem) -> Fault {
        let table = self.tables.get(index).map(Table::quoted).unwrap_or_default();
        let message = format!("a row for {table}: {problem}");
        match problem {
            Problem::Invalid(_) => SinkError::invalid_record(message).into(),
            // This is the record's fault if the column accepts other records, and otherwise a mismatch.
            Problem::Doubtful { column, .. } => {
                Fault { column: Some(column), ..SinkError::invalid_record(message).into() }
            }
            Problem::Mismatch(_) | Problem::Unexpected(_) => SinkError::unusable(message).into(),
        }
    }
}
