//! Chooses the columns of a statement from the fields that a record has. COPY cannot request a default for a single
//! row, so each set of columns is a separate target.

use super::{fields::Fields, value::Problem};
use crate::sink::{
    columns::Column,
    table::{Mode, Table},
    text,
};

/// Each target costs catalog queries, a prepared statement, and possibly a staging table.
const MAX_TARGETS: usize = 256;

#[derive(Default)]
pub(super) struct Layouts {
    /// The columns that records have filled, in order of appearance.
    seen: Vec<usize>,
    last: Option<Layout>,
}

struct Layout {
    order: Vec<usize>, // The column of each field, as in `Fields::order`.
    is_delete: bool,
    target: usize,
    /// For each column of the target, the index of its field. `None` if the fields are in place already.
    projection: Option<Vec<usize>>,
}

impl Layouts {
    /// Rearranges the row for its target in the configured table `table`. The target is added to `tables` if it is new.
    #[inline]
    pub(super) fn arrange(
        &mut self,
        table: usize,
        fields: &mut Fields,
        tables: &mut Vec<Table>,
    ) -> Result<usize, Problem> {
        let layout = match &self.last {
            Some(last) if last.is_delete == fields.is_delete && last.order.iter().eq(&fields.order) => last,
            _ => {
                let layout = self.find(table, fields, tables)?;
                &*self.last.insert(layout)
            }
        };
        if let Some(projection) = &layout.projection {
            fields.row = text::project(&fields.row, projection);
        }
        Ok(layout.target)
    }

    fn find(&mut self, table: usize, fields: &Fields, tables: &mut Vec<Table>) -> Result<Layout, Problem> {
        let positions = positions(fields)?;
        let Some(table) = tables.get(table).filter(|_| !fields.order.is_empty()) else {
            return Err(Problem::Invalid("the record has no fields".to_owned()));
        };
        let mode = if fields.is_delete { Mode::Delete } else { table.mode };
        let cells: Vec<_> = if fields.is_delete {
            let find = |name: &String| positions.iter().find(|(column, _)| column.name == *name);
            fields.key.iter().filter_map(find).collect()
        } else {
            let unseen: Vec<_> = fields.order.iter().filter(|column| !self.seen.contains(column)).collect();
            self.seen.extend(unseen);
            // In an insert, NULL is the same as omitting a column without a default, and needs no separate target.
            let may_be_null = |column: &Column| mode != Mode::Upsert && !column.has_default;
            let seen = self.seen.iter().filter_map(|column| positions.get(*column));
            seen.filter(|(column, field)| field.is_some() || may_be_null(column)).collect()
        };
        let names = cells.iter().map(|(column, _)| &column.name);
        let is_same_table = |known: &&Table| known.name == table.name && known.schema == table.schema;
        let is_target =
            |known: &Table| is_same_table(&known) && known.mode == mode && known.columns.iter().eq(names.clone());
        let target = match tables.iter().position(is_target) {
            Some(target) => target,
            // A target with `kept` columns, whose stored values an upsert leaves alone, does not count.
            None if tables.iter().filter(is_same_table).filter(|known| known.kept.is_empty()).count() > MAX_TARGETS => {
                return Err(Problem::Mismatch(format!(
                    "records have more than {MAX_TARGETS} different sets of fields; skip fewer fields"
                )));
            }
            None => {
                tables.push(Table { columns: names.cloned().collect(), ..table.clone() });
                tables.len() - 1
            }
        };
        // An index past the end of the row gives NULL.
        let projection: Vec<_> = cells.iter().map(|(_, field)| field.unwrap_or(usize::MAX)).collect();
        let is_in_place = projection.iter().copied().eq(0..fields.order.len());
        let projection = if is_in_place { None } else { Some(projection) };
        Ok(Layout { order: fields.order.clone(), is_delete: fields.is_delete, target, projection })
    }
}

/// Each column with the index of its field. Fails if a field is repeated, or a necessary one is absent.
fn positions(fields: &Fields) -> Result<Vec<(&Column, Option<usize>)>, Problem> {
    let mut positions: Vec<_> = fields.columns.iter().map(|column| (column, None)).collect();
    for (field, column) in fields.order.iter().enumerate() {
        let Some((column, position)) = positions.get_mut(*column) else { continue };
        let why = match position.replace(field) {
            Some(_) => "occurs twice; rename one with #[serde(rename)]",
            None if column.is_generated => "is a generated column; omit it with #[serde(skip_serializing)]",
            None => continue,
        };
        return Err(Problem::Mismatch(format!("field {:?} {why}", column.name)));
    }
    for (Column { name, is_required, .. }, _) in positions.iter().filter(|(_, field)| field.is_none()) {
        let why = if fields.key.contains(name) {
            format!("the record has no field for key column {name:?}; add the field")
        } else if *is_required && !fields.is_delete {
            format!("the record has no field for NOT NULL column {name:?}; add the field, or give the column a default")
        } else {
            continue;
        };
        return Err(Problem::of_column(name, why, fields.may_vary)); // With `may_vary`, it may be this record's fault.
    }
    Ok(positions)
}
