//! Whether a job remembers its deletes. Releases before 0.4.0 did not, and a job continues as it last ran.
//!
//! Every job records the choice, so one that adds keys or versions later is not taken for an old one.

use std::sync::Arc;

use ratified_runtime::{ClientName, SinkError};

use super::deleted_tables::Lookup;
use crate::{
    database::{Failure, Session, literal, value_at},
    sink::{
        config::Settings,
        connect::{COMMITTER, Connected, connect},
        control::or_empty,
        notes::{self, Kind},
        table::Table,
    },
};

const DOING: &str = "read whether the job remembers deletes";

fn versioned(settings: &Settings) -> impl Iterator<Item = &Table> {
    settings.tables.iter().filter(|table| table.version.is_some())
}

/// Returns the settings with the choice for this job, which it records unless the sink is only being checked.
pub(in crate::sink) async fn choose(
    session: &Session,
    settings: &Settings,
    name: &ClientName,
) -> Result<Arc<Settings>, SinkError> {
    let job = Job { session, settings, name };
    let recorded = job.recorded().await.map_err(Failure::into_determinate)?;
    if recorded.is_none()
        && let Some(table) = job.ambiguous_table().await.map_err(Failure::into_determinate)?
    {
        return Err(SinkError::unusable(format!(
            "table {table} has deletes and an integer version, so an upsert after a delete is ambiguous. If a key's \
             versions start again after a delete, as a row counter does, call remember_deletes(false). If they only \
             grow, as a time or a log offset does, call remember_deletes(true)"
        )));
    }
    let remembers = job.remembers(recorded).await.map_err(Failure::into_determinate)?;
    if recorded != Some(remembers) && !settings.is_check {
        job.record(remembers).await.map_err(Failure::into_determinate)?;
    }
    Ok(Arc::new(Settings { job: Some(name.clone()), remembers_deletes: Some(remembers), ..settings.clone() }))
}

/// Gives a renamed job the choice of its earlier name.
pub(in crate::sink) async fn carry(settings: Arc<Settings>, from: ClientName, to: ClientName) -> Result<(), SinkError> {
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    let earlier = Job { session: &session, settings: &settings, name: &from };
    let remembers = earlier.remembers(earlier.recorded().await?).await?;
    Ok(Job { name: &to, ..earlier }.record(remembers).await?)
}

/// The choice as `status` shows it. Empty for a sink without versions.
pub(in crate::sink) async fn describe(settings: Arc<Settings>, client: ClientName) -> Result<Vec<String>, SinkError> {
    if versioned(&settings).next().is_none() {
        return Ok(Vec::new());
    }
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    let job = Job { session: &session, settings: &settings, name: settings.job.as_ref().unwrap_or(&client) };
    let text = match job.remembers(job.recorded().await?).await? {
        true => "remember_deletes(true): an upsert with a lower version than a delete of its key is dropped",
        false => "remember_deletes(false): an upsert after a delete inserts the row again, whatever its version",
    };
    Ok(vec![text.to_owned()])
}

struct Job<'a> {
    session: &'a Session,
    settings: &'a Settings,
    name: &'a ClientName,
}

impl Job<'_> {
    /// A table for which a new job must choose. A time cannot start again, but an integer can.
    async fn ambiguous_table(&self) -> Result<Option<&Table>, Failure> {
        const IS_INTEGER: &str = "SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid \
            WHERE attrelid = to_regclass($1) AND attname::text = $2 AND typcategory = 'N'";
        if self.settings.remembers_deletes.is_some() || !self.settings.has_deletes {
            return Ok(None);
        }
        for table in versioned(self.settings) {
            if self.session.query_opt(DOING, IS_INTEGER, &[&table.quoted(), &table.version]).await?.is_some() {
                return Ok(if self.has_committed().await? { None } else { Some(table) });
            }
        }
        Ok(None)
    }

    /// The program's choice, or else the recorded one, or else what the release that last ran the job did.
    async fn remembers(&self, recorded: Option<bool>) -> Result<bool, Failure> {
        let Self { session, settings, .. } = self;
        if let Some(remembers) = settings.remembers_deletes.or(recorded) {
            return Ok(remembers);
        }
        if !settings.has_deletes || versioned(settings).next().is_none() || !self.has_committed().await? {
            return Ok(true);
        }
        for table in versioned(settings) {
            if Lookup::run(session, settings, table).await?.is_some_and(|lookup| lookup.has_table_of_0_4()) {
                return Ok(true); // Release 0.4.0 has created a table of deleted keys, but recorded no choice.
            }
        }
        Ok(false)
    }

    async fn record(&self, remembers: bool) -> Result<(), Failure> {
        let note = Kind::Deletes.of(self.settings, self.name);
        let statements = notes::replace(self.settings, &note, &[""], "", &literal(&remembers.to_string()));
        self.session.run("record whether the job remembers deletes", &statements).await
    }

    async fn recorded(&self) -> Result<Option<bool>, Failure> {
        let query = format!("SELECT parts::boolean FROM {} WHERE sink = $1", self.settings.own("staged"));
        let note = Kind::Deletes.of(self.settings, self.name);
        let row = or_empty(self.session.query_opt(DOING, &query, &[&note]).await)?;
        row.map(|row| value_at(&row, 0, DOING)).transpose()
    }

    /// The clients of a job's partitions are named `<job>.<partition>`.
    async fn has_committed(&self) -> Result<bool, Failure> {
        let query = format!(
            "SELECT FROM {} WHERE sink = $1 AND (client = $2 OR client > $2 || '.' AND client < $2 || '/') LIMIT 1",
            self.settings.own("marker")
        );
        let marker = self.session.query_opt(DOING, &query, &[&self.settings.sink.as_str(), &self.name.as_str()]).await;
        Ok(or_empty(marker)?.is_some())
    }
}
