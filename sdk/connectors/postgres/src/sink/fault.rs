//! Decides whether a server error is the fault of a row or of its table.
//!
//! The writer calls this for each failed write. The result is the error's scope: `Record` or `Reference` lets the row
//! become a dead letter, and `Sink` stops the job. An error is *ambiguous* if it could be either, as when a trigger
//! raises it. It then counts as the row's only if the table accepts another row of the same transaction. A `Reference`
//! row is first retried after the rest of the checkpoint.

use ratified_runtime::{ErrorScope, SinkError, spi::Certainty};
use tokio_postgres::error::{DbError, SqlState};

use super::{config::Settings, targets::Target};
use crate::{database::Failure, hypertable};

// Classes of SQLSTATE codes, from Appendix A of the PostgreSQL manual.
const DATA_CLASS: &str = "22";
const CONSTRAINT_CLASS: &str = "23";
const PLPGSQL_CLASS: &str = "P0";

pub(super) type Classify = fn(Failure, &Target, &Settings) -> Fault;

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) error: SinkError,
    /// For an ambiguous error, the indexes of the targets that must accept another row.
    pub(super) ambiguous_targets: Vec<usize>,
    /// The row of the COPY statement, from 0.
    pub(super) row: Option<usize>,
    /// The column that rejected a value, and may reject all of them.
    pub(super) column: Option<String>,
    /// The row would fail in the same way in any batch.
    pub(super) is_repeatable: bool,
    /// The unique index that has the row's key already.
    pub(super) violated_key: Option<String>,
}

impl From<SinkError> for Fault {
    fn from(error: SinkError) -> Self {
        Self::new(error.or_scope(ErrorScope::Sink))
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        SinkError::from(failure).into()
    }
}

impl Fault {
    fn new(error: SinkError) -> Self {
        Self { error, ambiguous_targets: Vec::new(), row: None, column: None, is_repeatable: false, violated_key: None }
    }

    pub(super) fn ambiguous(error: SinkError, table: usize) -> Self {
        Self { ambiguous_targets: vec![table], ..Self::new(error) }
    }

    pub(super) fn at_record(self, index: usize) -> Self {
        Self { error: self.error.at_record(index), ..self }
    }

    /// Classifies the failure of a statement that inserted or checked rows of these tables.
    pub(super) fn of<'a>(failure: Failure, targets: impl IntoIterator<Item = &'a Target>) -> Self {
        let Some(error) = permanent_db_error(&failure) else { return failure.into() };
        let mut targets: Vec<_> = targets.into_iter().collect();
        let scope = scope_of(error, &targets);
        let row = copy_line(error).and_then(|(line, _)| line.checked_sub(1));
        if scope != ErrorScope::Unknown {
            return Self { row, ..Self::new(SinkError::from(failure).with_scope(scope)) };
        }
        let error = SinkError::from(failure).with_scope(ErrorScope::Record);
        // A trigger is the likeliest source of an ambiguous error.
        if targets.iter().any(|target| target.behaviour.has_triggers) {
            targets.retain(|target| target.behaviour.has_triggers);
        }
        Self { row, ambiguous_targets: targets.iter().map(|target| target.index).collect(), ..Self::new(error) }
    }

    pub(super) fn of_target(failure: Failure, target: &Target, _: &Settings) -> Self {
        Self::of(failure, [target])
    }

    /// Like [`of`](Self::of), but also finds the column or key, and words the message for a dead letter.
    pub(super) fn of_row(failure: Failure, target: &Target, settings: &Settings) -> Self {
        let Some(error) = permanent_db_error(&failure) else { return failure.into() };
        let (line, rest) = copy_line(error).unwrap_or_default();
        let code = error.code();
        let column = match *code {
            SqlState::NOT_NULL_VIOLATION if settings.maps_by_name() => {
                target.filled.iter().find(|name| error.column() == Some(name))
            }
            _ if code.code().starts_with(CONSTRAINT_CLASS) => None,
            _ => target.filled.iter().find(|name| rest.starts_with(&format!(", column {name}: "))),
        };
        // The line counts within the batch, but readers would take it for a line of the input.
        let mut message = failure.to_string();
        for name in target.behaviour.names.iter().chain([&target.stage]) {
            message = message.replace(&format!("COPY {name}, line {line}"), &format!("table {}", target.table));
        }
        let is_of_the_values = column.is_some() || *code == SqlState::CHECK_VIOLATION;
        let violated_key =
            if *code == SqlState::UNIQUE_VIOLATION { constraint(error).map(str::to_owned) } else { None };
        let fault = Self::of(failure, [target]);
        let is_repeatable = is_of_the_values && fault.ambiguous_targets.is_empty() && !target.behaviour.has_triggers;
        let error = SinkError::rejected(message).with_scope(fault.error.scope());
        Self { error, column: column.cloned(), is_repeatable, violated_key, ..fault }
    }

    /// Fails if BEFORE triggers have skipped rows that must not be skipped.
    pub(super) fn check_skipped(skipped: u64, target: &Target, settings: &Settings) -> Result<(), Self> {
        if skipped == 0 || settings.allows_skipped_rows {
            return Ok(());
        }
        let message = format!(
            "a BEFORE trigger on table {} skipped a row by returning NULL; if that is intended, set \
             allow_skipped_rows(true)",
            target.table
        );
        Err(if target.behaviour.may_route {
            // The row may be stored elsewhere, so it is not a dead letter.
            SinkError::unusable(message).into()
        } else if target.behaviour.skips_on_content {
            SinkError::invalid_record(message).into() // Each `RETURN NULL` directly follows a condition on `NEW`.
        } else {
            Self::ambiguous(SinkError::invalid_record(message), target.index)
        })
    }

    /// The error to report once this fault has rolled the database transaction back.
    pub(super) fn after_rollback(self) -> SinkError {
        match self.error {
            // The database transaction is gone, so repeating this call alone cannot help.
            SinkError::Retry { after, cause, .. } => {
                SinkError::Retry { after, certainty: Certainty::Indeterminate, cause }
            }
            // No later row can show that the table accepts rows, so an ambiguous error counts as the table's.
            error if !self.ambiguous_targets.is_empty() => error.with_scope(ErrorScope::Sink),
            error => error,
        }
    }
}

fn permanent_db_error(failure: &Failure) -> Option<&DbError> {
    if failure.certainty().is_none() { failure.db_error() } else { None }
}

fn is_about_data(error: &DbError) -> bool {
    [DATA_CLASS, CONSTRAINT_CLASS].iter().any(|class| error.code().code().starts_with(class))
}

/// `Unknown` means that the error is ambiguous.
fn scope_of(error: &DbError, targets: &[&Target]) -> ErrorScope {
    let is_raised = error.routine() == Some("exec_stmt_raise");
    if is_raised && (is_about_data(error) || is_validation(error, targets)) {
        return ErrorScope::Record;
    }
    let is_keyed = targets.iter().any(|target| target.keyed.is_some());
    let is_in_function = error.where_().is_some_and(|context| context.contains("PL/pgSQL"));
    match *error.code() {
        // An update or delete of a row that another table refers to.
        SqlState::FOREIGN_KEY_VIOLATION | SqlState::RESTRICT_VIOLATION if is_keyed && !is_in_function => {
            return ErrorScope::Record;
        }
        SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED => return ErrorScope::Sink,
        // A missing partition is a check violation without a constraint.
        SqlState::CHECK_VIOLATION if error.constraint().is_none() => return ErrorScope::Sink,
        _ => {}
    }
    // A table has further targets for deletes and for partial rows. The one with the most columns stands for it.
    let named = targets.iter().filter(|target| is_about(error, target)).max_by_key(|target| target.filled.len());
    let is_too_large = *error.code() == SqlState::PROGRAM_LIMIT_EXCEEDED;
    match named {
        Some(target) if is_about_data(error) || is_too_large => scope_of_constraint(error, target),
        None if is_failed_side_write(error, targets) => ErrorScope::Sink,
        _ if is_invalid_value(error, targets) => ErrorScope::Record,
        _ if is_about_data(error) || is_too_large => ErrorScope::Unknown,
        _ if error.code().code().starts_with(PLPGSQL_CLASS) => ErrorScope::Unknown,
        _ => ErrorScope::Sink,
    }
}

/// Whether a trigger failed to write to a table that is no target, such as an audit log whose sequence trails its rows.
fn is_failed_side_write(error: &DbError, targets: &[&Target]) -> bool {
    let may_be_of_child = chunk(error).is_some() || targets.iter().any(|target| !target.behaviour.children.is_empty());
    let is_violation = matches!(*error.code(), SqlState::NOT_NULL_VIOLATION | SqlState::UNIQUE_VIOLATION);
    is_violation && error.table().is_some() && !may_be_of_child
}

/// Whether the error must come from a value that the sink has sent, and not from a trigger or a default.
fn is_invalid_value(error: &DbError, targets: &[&Target]) -> bool {
    let names_column = copy_line(error).is_some_and(|(_, rest)| rest.starts_with(", column "));
    // A keyed statement casts its values, and a failed cast names no column. A trial repeats the rows through COPY.
    let is_failed_cast = error.where_().is_none() && targets.iter().any(|target| target.keyed.is_some());
    let runs_code = targets.iter().any(|target| target.behaviour.has_triggers || target.behaviour.has_defaults);
    match *error.code() {
        // Some types report bad input as a syntax error or an exceeded limit.
        SqlState::SYNTAX_ERROR => names_column || is_failed_cast,
        SqlState::PROGRAM_LIMIT_EXCEEDED | SqlState::STATEMENT_TOO_COMPLEX => names_column,
        _ => is_about_data(error) && (names_column || is_failed_cast || !runs_code),
    }
}

/// Whether the error names the target, one of its partitions or one of its chunks.
fn is_about(error: &DbError, target: &Target) -> bool {
    let Some(chunk) = chunk(error) else { return error.table().is_some_and(|table| target.is_named(table)) };
    // The chunk may be newer than the target's description. Only a trigger could have reached another hypertable.
    let id = hypertable::hypertable_id(chunk);
    let is_sibling = |child: &String| child == chunk || (id.is_some() && hypertable::hypertable_id(child) == id);
    !target.behaviour.has_triggers || target.behaviour.children.iter().any(is_sibling)
}

/// The TimescaleDB chunk that the error names, if any.
fn chunk(error: &DbError) -> Option<&str> {
    error.table().filter(|table| hypertable::is_chunk(error.schema().unwrap_or_default(), table))
}

/// The violated constraint, under the name that it has in the user's table.
fn constraint(error: &DbError) -> Option<&str> {
    let name = error.constraint()?;
    Some(chunk(error).map_or(name, |chunk| hypertable::parent_constraint(chunk, name)))
}

/// Whether a plain `RAISE` came from a trigger's own test of the row, rather than from a function that it calls.
fn is_validation(error: &DbError, targets: &[&Target]) -> bool {
    let is_direct = error.where_().is_some_and(|context| context.matches("PL/pgSQL").count() == 1);
    *error.code() == SqlState::RAISE_EXCEPTION
        && is_direct
        && matches!(targets, [target] if target.behaviour.raises_on_content)
}

fn scope_of_constraint(error: &DbError, target: &Target) -> ErrorScope {
    let is_among = |name: &str, names: &[String]| names.iter().any(|other| other == name);
    let is_unrelated = constraint(error).is_some_and(|name| is_among(name, &target.behaviour.unrelated_constraints));
    match *error.code() {
        // The record does not fill the columns, but a trigger or a generation expression may derive them from it.
        _ if error.column().is_some_and(|column| !is_among(column, &target.filled)) => ErrorScope::Unknown,
        _ if is_unrelated && target.behaviour.has_triggers => ErrorScope::Unknown,
        _ if is_unrelated => ErrorScope::Sink, // The constraint is on columns that no record fills.
        SqlState::FOREIGN_KEY_VIOLATION => ErrorScope::Reference,
        _ => ErrorScope::Record,
    }
}

/// The number in a context like `COPY orders, line 7, column cents: "x"`, and the text after it. A server with
/// translated messages gives none, and the row is then found by bisection.
fn copy_line(error: &DbError) -> Option<(usize, &str)> {
    let (_, rest) = error.where_()?.lines().find(|line| line.starts_with("COPY "))?.split_once(", line ")?;
    let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
    Some((digits.parse().ok()?, rest))
}
