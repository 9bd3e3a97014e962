//! Whether a job remembers its deletes. Releases before 0.4.0 did not, and a job continues as it last ran.
//!
//! Every job records the choice, so one that adds keys or versions later is not taken for an old one.

use std::sync::Arc;

use ratified_runtime::{ClientName, SinkError};

use super::deleted_tables::Lookup;
use crate::{
    database::{Failure, Session, literal},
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
    job: &ClientName,
) -> Result<Arc<Settings>, SinkError> {
    let recorded = recorded(session, settings, job).await.map_err(Failure::into_determinate)?;
    if recorded.is_none()
        && let Some(table) = needs_choice(session, settings, job).await.map_err(Failure::into_determinate)?
    {
        return Err(SinkError::unusable(format!(
            "table {} has deletes and an integer version, so an upsert after a delete is ambiguous. If a key's \
             versions start again after a delete, as a row counter does, call remember_deletes(false). If they only \
             grow, as a time or a log offset does, call remember_deletes(true)",
            table.quoted()
        )));
    }
    let remembers = current(session, settings, job, recorded).await.map_err(Failure::into_determinate)?;
    if recorded != Some(remembers) && !settings.is_check {
        record(session, settings, job, remembers).await.map_err(Failure::into_determinate)?;
    }
    Ok(Arc::new(Settings { job: Some(job.clone()), remembers_deletes: Some(remembers), ..settings.clone() }))
}

/// A table for which a new job must choose. A time cannot start again, but an integer can.
async fn needs_choice<'a>(
    session: &Session,
    settings: &'a Settings,
    job: &ClientName,
) -> Result<Option<&'a Table>, Failure> {
    const IS_INTEGER: &str = "SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid \
        WHERE attrelid = to_regclass($1) AND attname::text = $2 AND typcategory = 'N'";
    if settings.remembers_deletes.is_some() || !settings.has_deletes {
        return Ok(None);
    }
    for table in versioned(settings) {
        if session.query_opt(DOING, IS_INTEGER, &[&table.quoted(), &table.version]).await?.is_some() {
            return Ok((!has_committed(session, settings, job).await?).then_some(table));
        }
    }
    Ok(None)
}

/// Gives a renamed job the choice of its earlier name.
pub(in crate::sink) async fn carry(settings: Arc<Settings>, from: ClientName, to: ClientName) -> Result<(), SinkError> {
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    let remembers = current(&session, &settings, &from, recorded(&session, &settings, &from).await?).await?;
    Ok(record(&session, &settings, &to, remembers).await?)
}

async fn record(session: &Session, settings: &Settings, job: &ClientName, remembers: bool) -> Result<(), Failure> {
    let statements =
        notes::replace(settings, &Kind::Deletes.of(settings, job), &[""], "", &literal(&remembers.to_string()));
    session.run("record whether the job remembers deletes", &statements).await
}

/// The choice as `status` shows it. Empty for a sink without versions.
pub(in crate::sink) async fn describe(settings: Arc<Settings>, client: ClientName) -> Result<Vec<String>, SinkError> {
    if versioned(&settings).next().is_none() {
        return Ok(Vec::new());
    }
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    let job = settings.job.as_ref().unwrap_or(&client);
    let text = match current(&session, &settings, job, recorded(&session, &settings, job).await?).await? {
        true => "remember_deletes(true): an upsert with a lower version than a delete of its key is dropped",
        false => "remember_deletes(false): an upsert after a delete inserts the row again, whatever its version",
    };
    Ok(vec![text.to_owned()])
}

async fn current(
    session: &Session,
    settings: &Settings,
    job: &ClientName,
    recorded: Option<bool>,
) -> Result<bool, Failure> {
    if let Some(remembers) = settings.remembers_deletes.or(recorded) {
        return Ok(remembers);
    }
    if !settings.has_deletes || versioned(settings).next().is_none() || !has_committed(session, settings, job).await? {
        return Ok(true);
    }
    for table in versioned(settings) {
        if Lookup::run(session, settings, table).await?.is_some_and(|lookup| lookup.has_table_of_0_4()) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn recorded(session: &Session, settings: &Settings, job: &ClientName) -> Result<Option<bool>, Failure> {
    let query = format!("SELECT parts::boolean FROM {} WHERE sink = $1", settings.own("staged"));
    let row = or_empty(session.query_opt(DOING, &query, &[&Kind::Deletes.of(settings, job)]).await)?;
    row.map(|row| row.try_get(0).map_err(|error| Failure::new(DOING, error))).transpose()
}

/// The clients of a job's partitions are named `<job>.<partition>`.
async fn has_committed(session: &Session, settings: &Settings, job: &ClientName) -> Result<bool, Failure> {
    let query = format!(
        "SELECT FROM {} WHERE sink = $1 AND (client = $2 OR client > $2 || '.' AND client < $2 || '/') LIMIT 1",
        settings.own("marker")
    );
    Ok(or_empty(session.query_opt(DOING, &query, &[&settings.sink.as_str(), &job.as_str()]).await)?.is_some())
}
