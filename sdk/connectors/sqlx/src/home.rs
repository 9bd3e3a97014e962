//! Finds the control tables that have a job's position, and the name (its *spelling*) under which they know its table.
//!
//! The *control tables* are the sink's own, and each schema can have a pair. A *marker* there holds a job's position.
//! A *namesake* is a table of the same name in any schema. A marker's `Relation` says which table it was written for:
//! the `Same` as the sink's, a `Namesake` in another schema, or one that is `Gone` from its name.
//!
//! 1. The control tables in the search path, or in the default database, are used if their marker is for this table,
//!    unless a [rebuilt table](crate::rebuilds) has replaced it.
//! 2. Otherwise any other readable ones with such a marker are. The job keeps using them, which fences an older copy.
//! 3. Otherwise this is a first start, unless another marker is for a table that may have become this one.

use ratified_runtime::{ClientName, SinkError, direct::Marker};

use crate::{
    Driver,
    control::Control,
    identity::{Recorded, Relation, Table},
    rebuilds::{Live, move_positions},
    statements::{LETTERS, MARKERS, Statements, qualified, text},
};

/// Precedes the client in the name of the row that [`Control::note_move`] writes.
pub(crate) const MOVED: &str = "moved/";

#[derive(Debug)]
pub(crate) struct Home {
    /// The table's name in the control tables. It stays the same when the program's spelling changes.
    pub(crate) spelling: String,
    /// Empty if the table does not exist.
    pub(crate) table_schema: String,
    /// The schema of the control tables, if they are not the connection's default ones.
    pub(crate) elsewhere: Option<String>,
    /// The schema of control tables that may have the position. Only an operator can tell.
    pub(crate) doubtful: Option<String>,
}

impl Home {
    pub(crate) fn new(table: &str) -> Self {
        Self { spelling: table.to_owned(), table_schema: String::new(), elsewhere: None, doubtful: None }
    }
}

impl<D: Driver> Control<D> {
    /// The result of the search, which runs once and writes nothing.
    pub(crate) async fn home(&self) -> Result<&Home, SinkError> {
        let search = || async {
            let home = Box::pin(self.find_home()).await.map_err(Some)?;
            // `Err(None)` keeps the result out of the cache: a waiting job must search again once its table exists.
            if home.table_schema.is_empty() && !self.is_for_letters() {
                return Err(None);
            }
            if let Some(schema) = &home.doubtful {
                tracing::warn!(
                    table = ?self.table,
                    "the control tables in the schema {schema:?} may have this job's position. If its table was moved \
                     or put behind a view, use `accept`. If this is a new job, use `seek --to start`"
                );
            }
            Ok(home)
        };
        self.home.get_or_try_init(search).await.or_else(|error| error.map_or(Ok(&self.no_home), Err))
    }

    async fn find_home(&self) -> Result<Home, SinkError> {
        let mut home = Home::new(&self.table);
        if self.is_for_letters() {
            return Ok(home);
        }
        let namesakes = self.catalog(&D::Dialect::namesakes(&self.table)).await?;
        // The query returns the sink's own table first. `status` and `reset` work without it, and a run reports it.
        let Some(own) = namesakes.first() else { return Ok(home) };
        home.table_schema.clone_from(&own.schema);
        // Without a job, a coordinator has the position and notices a missing marker.
        let Some(job) = self.job() else { return Ok(home) };

        let default = self.catalog(D::Dialect::FIND_CONTROL).await?.pop();
        let in_default = match &default {
            Some(control) => self.recorded(control.clone(), &job.name).await?,
            None => None,
        };
        if let Some(recorded) = &in_default {
            match recorded.relation(own, &namesakes, D::Dialect::QUOTE) {
                Relation::Same { spelling } => {
                    let live = Live { job: &job.name, recorded, table: own, namesakes: &namesakes };
                    home.spelling = spelling.unwrap_or(home.spelling);
                    return self.confirm_home(&live, home).await;
                }
                // The marker is that of another tenant's job. With the qualified name as its target, this job stops
                // before it fences that one, because the runtime rejects a position that was stored for other targets.
                Relation::Namesake { spelling } if spelling == self.table && recorded.control.schema != own.schema => {
                    home.spelling = qualified::<D::Dialect>(&own.schema, &own.name);
                }
                _ => {}
            }
        }

        let mut others = self.recorded_elsewhere(default.as_ref(), &job.name).await?;
        // A backup of the control tables may match too, so the best fit is sorted last and tried first.
        others.sort_by_key(|other| {
            let has_table_id = other.written_id() == Some(own.id.as_str());
            (has_table_id, other.marker.commits.last().copied(), other.control.schema == own.schema)
        });
        for other in others.into_iter().rev() {
            let relation = other.relation(own, &namesakes, D::Dialect::QUOTE);
            let schema = other.control.schema;
            match relation {
                Relation::Same { spelling } => {
                    tracing::warn!(job = %job.name, ?schema,
                        "continuing with the control tables of another schema; keep them");
                    let spelling = spelling.unwrap_or_else(|| self.table.clone());
                    return Ok(Home { spelling, elsewhere: Some(schema), doubtful: None, ..home });
                }
                // The marker's table no longer exists under its name, so it may have become this one.
                Relation::Gone if in_default.is_none() && home.doubtful.is_none() => home.doubtful = Some(schema),
                _ => {}
            }
        }
        // An empty table has nothing to duplicate.
        if home.doubtful.is_some() && self.is_known_empty().await? {
            home.doubtful = None;
        }
        Ok(home)
    }

    /// Checks that no other control tables have a position that fits the table better than that in the default ones.
    async fn confirm_home(&self, live: &Live<'_>, mut home: Home) -> Result<Home, SinkError> {
        let default = &live.recorded.control.schema;
        // One request finds both. A row without a schema shows that the job has left these control tables before.
        let query = format!(
            "SELECT '', '', '' FROM {} WHERE name = {}; {}",
            qualified::<D::Dialect>(default, MARKERS),
            text::<D::Dialect>(&format!("{MOVED}{}", live.job)),
            D::Dialect::ALL_CONTROL
        );
        let (moves, controls): (Vec<_>, _) =
            self.catalog(&query).await?.into_iter().partition(|row| row.schema.is_empty());
        if !moves.is_empty() {
            home.doubtful = self.later_home(live).await?;
        }
        // The table was rebuilt if its id is not the one in this marker, but the one in the job's marker elsewhere.
        if home.doubtful.is_none()
            && let Some(rebuilt) = self.rebuilt_at(live, controls).await?
        {
            if let Relation::Same { spelling: Some(spelling) } =
                rebuilt.relation(live.table, live.namesakes, D::Dialect::QUOTE)
            {
                home.spelling = spelling;
            }
            let schema = rebuilt.control.schema;
            tracing::warn!(
                job = %live.job,
                "the table was rebuilt in the schema {schema:?}, which still has its position. Before you drop or \
                 reuse that schema, stop its jobs and run: {}",
                move_positions::<D::Dialect>(&schema, default)
            );
            home.elsewhere = Some(schema);
        }
        Ok(home)
    }

    /// The schema of control tables with a newer position, if the table was moved away and is back.
    async fn later_home(&self, live: &Live<'_>) -> Result<Option<String>, SinkError> {
        let Live { job, recorded: here, table: own, namesakes } = *live;
        let mut others = self.recorded_elsewhere(Some(&here.control), job).await?;
        others.retain(|other| {
            other.marker.commits.last() > here.marker.commits.last()
                && matches!(other.relation(own, namesakes, D::Dialect::QUOTE), Relation::Gone | Relation::Same { .. })
        });
        let newest = others.into_iter().max_by_key(|other| other.marker.commits.last().copied());
        Ok(newest.map(|other| other.control.schema))
    }

    /// Marks the position in the control tables that the job leaves as possibly outdated. The sink's `commit` calls
    /// this whenever the job commits a position without output.
    pub(crate) async fn note_move(&self, job: &str) -> Result<(), SinkError> {
        if self.job().is_none_or(|own| own.name.as_str() != job) {
            return Ok(()); // The marker is that of a standby, a command or dead letters.
        }
        let Some(schema) = &self.home().await?.doubtful else { return Ok(()) };
        let row = format!("{}, ''", text::<D::Dialect>(&format!("{MOVED}{job}")));
        match self.run(&D::Dialect::insert_if_absent(&qualified::<D::Dialect>(schema, MARKERS), &row)).await {
            // A new tenant's role may only read them.
            Ok(_) | Err(SinkError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn control_schema(&self) -> Result<Option<String>, SinkError> {
        if let Some(schema) = &self.home().await?.elsewhere {
            return Ok(Some(schema.clone()));
        }
        // Tenants may share their table of dead letters, so only the output shows which control tables are the job's.
        // Another pool may lead to another database, so that schema must then already have the marker of the letters.
        if self.is_for_letters()
            && let Some(job) = self.job()
            && let Some(output) = job.output()
            && let Some(schema) = &output.home().await?.elsewhere
            && (self.pool.is_same_pool(&output.pool)
                || if_readable(self.marker_in(schema, &format!("{LETTERS}{}", job.name)).await)?.is_some())
        {
            return Ok(Some(schema.clone()));
        }
        Ok(self.catalog(D::Dialect::FIND_CONTROL).await?.pop().map(|markers| markers.schema))
    }

    pub(crate) async fn catalog(&self, query: &str) -> Result<Vec<Table>, SinkError> {
        Ok(self.run(query).await?.rows().into_iter().map(|[schema, name, id]| Table { schema, name, id }).collect())
    }

    async fn recorded_elsewhere(&self, default: Option<&Table>, job: &ClientName) -> Result<Vec<Recorded>, SinkError> {
        let mut found = Vec::new();
        for control in self.catalog(D::Dialect::ALL_CONTROL).await? {
            if Some(&control) != default {
                found.extend(if_readable(self.recorded(control, job).await)?);
            }
        }
        Ok(found)
    }

    pub(crate) async fn recorded(&self, control: Table, job: &ClientName) -> Result<Option<Recorded>, SinkError> {
        let value = self.marker_in(&control.schema, job.as_str()).await?;
        let Some(marker) = value.as_deref().and_then(Marker::summary_of) else { return Ok(None) };
        Ok(Some(Recorded { tokens: self.token_rows(&control.schema).await?, control, marker }))
    }

    /// In PostgreSQL, a *token row* has the id of a marker's table, which survives a move to another schema.
    pub(crate) async fn token_rows(&self, schema: &str) -> Result<Vec<(String, String)>, SinkError> {
        let markers = qualified::<D::Dialect>(schema, MARKERS);
        let query = format!("SELECT name, {} FROM {markers} WHERE name LIKE 'table%/%'", D::Dialect::TEXT_VALUE);
        Ok(self.run(&query).await?.rows::<2>().into_iter().map(Into::into).collect())
    }

    /// A table that the role may not read may have rows.
    pub(crate) async fn is_known_empty(&self) -> Result<bool, SinkError> {
        Ok(if_readable(self.has_rows().await.map(Some))? == Some(false))
    }
}

/// Control tables that the role may not read, or that were dropped meanwhile, have nothing.
pub(crate) fn if_readable<T>(read: Result<Option<T>, SinkError>) -> Result<Option<T>, SinkError> {
    match read {
        Err(SinkError::Rejected(_)) => Ok(None),
        other => other,
    }
}
