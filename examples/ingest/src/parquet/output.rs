//! Decides the schema of one run. It is the committed schema, extended by a *survey*: a scan of the unread input.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use ratified::{job::Survey, prelude::*};

use super::{
    committed,
    convert::Columns,
    schema::{Flags, Schema},
    survey::{Findings, Known},
};
use crate::{Outdated, destination::Destination, report};

const MAX_COLUMNS: usize = 10_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The schema of the current run, which the survey, the conversion and the sink share.
pub(crate) struct Output {
    destination: Destination,
    flags: Flags,
    state: Mutex<State>,
    /// Whether input that arrived after the survey needs other columns.
    is_outdated: AtomicBool,
}

#[derive(Default)]
struct State {
    committed: Option<Schema>,
    known: Arc<Known>,
    findings: Findings,
    next_report: Option<Instant>,
    /// `None` until the survey has ended.
    columns: Option<Arc<Columns>>,
}

fn cause(error: anyhow::Error) -> Cause {
    Cause::new(format!("{error:#}"))
}

impl Output {
    pub(super) fn new(destination: Destination, flags: Flags) -> Self {
        Self { destination, flags, state: Mutex::default(), is_outdated: AtomicBool::new(false) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn known(&self) -> Arc<Known> {
        self.state().known.clone()
    }

    pub(super) fn decided(&self) -> Option<Arc<Columns>> {
        self.state().columns.clone()
    }

    /// Returns the run's columns. Without a survey, as in a redrive, these are the committed and the declared columns.
    pub(super) fn columns(&self) -> Result<Arc<Columns>> {
        let mut state = self.state();
        if let Some(columns) = &state.columns {
            return Ok(columns.clone());
        }
        let schema = self.flags.with_declared(self.flags.apply(committed::load(&self.destination, false)?.as_ref())?);
        Ok(state.columns.insert(Arc::new(Columns::new(schema, false))).clone())
    }

    pub(super) fn set_outdated(&self) {
        self.is_outdated.store(true, Relaxed);
    }

    /// Stores a copy of a typed schema. Call this after a run that has committed rows.
    pub(crate) fn finish(&self) -> Result<()> {
        let typed = self.decided().filter(|columns| columns.schema.is_typed());
        typed.map_or(Ok(()), |columns| committed::save_copy(&self.destination, &columns.schema))
    }
}

/// Decides the columns before the job's first read.
pub(crate) struct ColumnSurvey(pub(super) Arc<Output>);

impl Survey for ColumnSurvey {
    type Batch = Findings;

    fn begin(&self, is_first: bool) -> Result<(), Cause> {
        let committed = committed::load(&self.0.destination, is_first).map_err(cause)?;
        let schema = self.0.flags.apply(committed.as_ref()).map_err(cause)?;
        let columns = schema.columns.into_iter().map(|column| (column.name.clone(), column)).collect();
        let known = Arc::new(Known { is_inferred: schema.is_inferred, columns });
        *self.0.state() =
            State { committed, known, next_report: Some(Instant::now() + REPORT_INTERVAL), ..State::default() };
        Ok(())
    }

    fn observe(&self, findings: &Findings, bytes_read: u64) -> Result<(), Cause> {
        let mut state = self.0.state();
        state.findings.merge(findings);
        if let Some(next) = state.next_report.as_mut().filter(|next| Instant::now() >= **next) {
            eprintln!("finding the columns: {} MiB read", bytes_read >> 20);
            *next = Instant::now() + REPORT_INTERVAL;
        }
        if state.findings.columns.len() > MAX_COLUMNS {
            return Err(Cause::new(format!("the input has more than {MAX_COLUMNS} field names; omit --parquet")));
        }
        Ok(())
    }

    fn end(&self) -> Result<(), Cause> {
        let mut state = self.0.state();
        let schema = self.0.flags.apply(state.committed.as_ref()).map_err(cause)?;
        let (schema, notes) = self.0.flags.extend(schema, &state.findings).map_err(cause)?;
        schema.changes(state.committed.as_ref()).into_iter().chain(notes).for_each(|line| report(&line));
        state.columns = Some(Arc::new(Columns::new(schema, true)));
        Ok(())
    }

    fn check(&self) -> Result<(), Cause> {
        if self.0.is_outdated.load(Relaxed) { Err(Cause::new(Outdated)) } else { Ok(()) }
    }
}
