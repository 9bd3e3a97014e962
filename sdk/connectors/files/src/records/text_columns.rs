//! The columns in which a CSV row of no fixed type, such as a `serde_json::Value`, must keep a number's spelling, as in
//! the version `1.10`. The program declares them, or else they are the sink's text columns.

use std::sync::{Arc, OnceLock};

use ratified_runtime::{Cause, spi::JobInfo};

/// What happens to a cell whose number would be printed differently.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// It becomes that number.
    #[default]
    Irrelevant,
    /// It stays text.
    Kept,
    /// The sink stores text there, but a transform may expect a number. The job stops.
    Undecided,
}

/// Clones share `names`, so the CSV readers see the columns that their source resolves.
#[derive(Debug, Clone, Default)]
pub(crate) struct TextColumns {
    names: Arc<OnceLock<(Vec<String>, Spelling)>>,
    /// The access to the job's sink. `None` unless the row type is a map or a `Value`, since no other asks the sink.
    job: Option<JobInfo>,
}

#[cfg_attr(not(feature = "csv"), allow(dead_code, reason = "only the CSV readers call some methods"))]
impl TextColumns {
    pub(crate) fn declared(names: Vec<String>) -> Self {
        Self { names: Arc::new((names, Spelling::Kept).into()), job: None }
    }

    /// Returns a clone that will ask the sink. Its `job` is a placeholder until `join`.
    pub(crate) fn for_any_sink(&self) -> Self {
        Self { names: self.names.clone(), job: Some(JobInfo::default()) }
    }

    /// Replaces the placeholder. The job passes `JobInfo` to `SourceHooks::exclude` before any other call.
    pub(crate) fn join(&mut self, job: &JobInfo) {
        if let Some(own) = &mut self.job {
            own.clone_from(job);
        }
    }

    /// Asks the sink once, unless the program has named the columns.
    pub(crate) async fn resolve(&self) -> Result<(), Cause> {
        let Some(job) = self.job.as_ref().filter(|_| self.names.get().is_none()) else { return Ok(()) };
        let names = job.sink_text_columns().await?;
        self.names.get_or_init(|| (names, if job.has_steps { Spelling::Undecided } else { Spelling::Kept }));
        Ok(())
    }

    /// The rule for one CSV column. `is_column` returns whether a text column's name means that column.
    pub(crate) fn spelling(&self, is_column: impl Fn(&str) -> bool) -> Spelling {
        let found = self.names.get().filter(|(names, _)| names.iter().any(|name| is_column(name)));
        found.map_or(Spelling::Irrelevant, |(_, spelling)| *spelling)
    }
}
