//! A mirror's records in the target's control table `staged`: the source's definitions as of the last commit,
//! migrations that are pending, and requests to the job. The column `client` has the kind of record.

use std::{collections::BTreeMap, fmt, sync::Arc};

use ratified_runtime::{Cause, SinkError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    migrate::Migrator,
    reconcile::Need,
    settings::{Mirrored, act_as_replica, connect_aside, target_error},
};
use crate::{
    cdc::{Lsn, catalog::Catalog, migration::Migration},
    database::{Failure, Session},
    sink::{
        config::Settings,
        connect::{COMMITTER, connect},
        control::{self, or_empty},
        identity::IntactTables,
        notes::NOT_STAGED,
    },
};

/// A later format gets another name. A job without a history copies the tables that have changed.
const HISTORY: &str = "history 1";
const REQUEST: &str = "request 1";
const RESPONSE: &str = "snapshot 1";
const PENDING: &str = "pending 1";
const DOING: &str = "access the mirror's records";

/// Asks the job to copy a table, or to export a snapshot for a verification.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    #[serde(skip)]
    pub(crate) id: Uuid,
    #[serde(skip)]
    pub(crate) has_response: bool,
    /// The table's OID in the source. Zero only asks for a snapshot.
    pub(crate) table: u32,
    pub(crate) reason: String,
    #[serde(default)]
    exports: bool,
    /// The process in the source of the verification that waits for the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) requester: Option<i32>,
}

/// A migration that the source has sent and that the target does not have yet.
#[derive(Serialize, Deserialize)]
struct Pending {
    /// The source's position after the migration.
    end: Lsn,
    /// The OIDs of the tables whose rows it replaces.
    tables: Vec<u32>,
}

impl Request {
    fn new(table: u32, reason: &str) -> Self {
        let reason = reason.to_owned();
        Self { id: Uuid::new_v4(), has_response: false, table, reason, exports: false, requester: None }
    }

    pub(super) fn verification(requester: Option<i32>) -> Self {
        Self { exports: true, requester, ..Self::new(0, "a verification was requested") }
    }

    /// Cancels a verification whose requester is gone. The next migration removes the request, and exports nothing.
    pub(crate) fn withdraw(&mut self) {
        self.exports = false;
    }

    pub(crate) fn is_verification(&self) -> bool {
        self.exports
    }
}

#[derive(Clone)]
pub(crate) struct Notes {
    pub(super) settings: Arc<Settings>,
    mirrored: Arc<Mirrored>,
    key: String,
}

impl fmt::Debug for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Notes").field(&self.key).finish()
    }
}

impl Notes {
    pub(super) fn new(settings: Arc<Settings>, mirrored: &Mirrored) -> Self {
        Self { key: mirrored.key(&settings), mirrored: Arc::new(mirrored.clone()), settings }
    }

    async fn connect(&self) -> Result<Session, Cause> {
        connect_aside(&self.settings).await.map_err(target_error)
    }

    async fn read(&self, session: &Session, kind: &str) -> Result<Vec<(Uuid, String)>, Failure> {
        let sql = format!("SELECT txn_id, parts FROM {} WHERE sink = $1 AND client = $2", self.settings.own("staged"));
        let rows = or_empty(session.query(DOING, &sql, &[&self.key, &kind]).await)?;
        let read: Result<_, _> = rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect();
        read.map_err(|error| Failure::new(DOING, error))
    }

    async fn insert(&self, session: &Session, kind: &str, id: Uuid, content: &str) -> Result<(), Failure> {
        let sql = format!(
            "INSERT INTO {} (sink, client, txn_id, parts, id, staged_at) VALUES ($1, $2, $3, $4, {NOT_STAGED}) ON \
             CONFLICT DO NOTHING",
            self.settings.own("staged")
        );
        session.execute(DOING, &sql, &[&self.key, &kind, &id, &content]).await.map(drop)
    }

    pub(super) async fn requests(&self, session: &Session) -> Result<Vec<Request>, Failure> {
        let parse = |(id, json): (Uuid, String)| Some(Request { id, ..serde_json::from_str(&json).ok()? });
        let mut requests: Vec<_> = self.read(session, REQUEST).await?.into_iter().filter_map(parse).collect();
        let responded = self.read(session, RESPONSE).await?.into_iter();
        requests.extend(responded.map(|(id, _)| Request { id, has_response: true, ..Request::verification(None) }));
        Ok(requests)
    }

    pub(crate) async fn load(&self) -> Result<(Option<Catalog>, Vec<Request>), Cause> {
        let session = self.connect().await?;
        let history = self.read(&session, HISTORY).await?.pop();
        let requests = self.requests(&session).await?;
        Ok((history.and_then(|(_, json)| serde_json::from_str(&json).ok()), requests))
    }

    /// Reads the requests through a connection that is kept while it works.
    pub(crate) async fn poll(&self, kept: &mut Option<Session>) -> Result<Vec<Request>, Cause> {
        let session = match kept.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        let requests = self.requests(&session).await?;
        *kept = Some(session);
        Ok(requests)
    }

    pub(super) async fn add(&self, session: &Session, request: &Request) -> Result<(), Failure> {
        self.insert(session, REQUEST, request.id, &serde_json::to_string(request).unwrap_or_default()).await
    }

    /// Records, outside the job's transaction, that these tables must be copied.
    pub(crate) async fn request_copies(&self, reasons: &BTreeMap<u32, String>) -> Result<(), Cause> {
        let session = self.connect().await?;
        for (table, reason) in reasons {
            self.add(&session, &Request::new(*table, reason)).await?;
        }
        Ok(())
    }

    /// The name of the snapshot that the job has exported for a request.
    pub(super) async fn response(&self, session: &Session, id: Uuid) -> Result<Option<String>, Failure> {
        let responses = self.read(session, RESPONSE).await?;
        Ok(responses.into_iter().find(|(responded, _)| *responded == id).map(|(_, name)| name))
    }

    /// Returns whether the record existed.
    pub(super) async fn remove(&self, session: &Session, id: Uuid) -> Result<bool, Failure> {
        let sql = format!("DELETE FROM {} WHERE sink = $1 AND txn_id = $2", self.settings.own("staged"));
        Ok(session.execute(DOING, &sql, &[&self.key, &id]).await? > 0)
    }

    /// Records a migration at once if it leaves the target as it is, and returns whether it does. The history may then
    /// be ahead of the last commit.
    pub(crate) async fn pass_quietly(&self, migration: &Migration) -> Result<bool, Cause> {
        let mirrored = &self.mirrored;
        if mirrored.policy.follows_schema || !migration.is_quiet() {
            return Ok(false);
        }
        let session = self.connect().await?;
        let changes =
            Migrator::new(self.settings.clone(), mirrored).plan(&session, migration).await.map_err(target_error)?;
        if !changes.unproven.is_empty() || changes.steps.iter().any(|step| step.need != Need::Optional) {
            return Ok(false);
        }
        or_empty(self.write_history(&session, &migration.current).await)?;
        Ok(true)
    }

    /// Records, outside the job's transaction, that a migration is pending. Applying it removes the record, so the
    /// source can tell whether a commit has done that.
    pub(crate) async fn announce(&self, migration: &Migration, end: Lsn) -> Result<(), Cause> {
        let pending = Pending { end, tables: migration.replaced.keys().copied().collect() };
        let content = serde_json::to_string(&pending).map_err(Cause::new)?;
        Ok(or_empty(self.insert(&self.connect().await?, PENDING, migration.id, &content).await)?)
    }

    /// If the job has committed a position past a migration that the target lacks, the tables whose rows that replaces.
    pub(crate) async fn missed(&self, committed: Lsn) -> Result<Option<Vec<u32>>, Cause> {
        let notes = self.read(&self.connect().await?, PENDING).await?;
        let pending = notes.iter().filter_map(|(_, json)| serde_json::from_str::<Pending>(json).ok());
        let missed = pending.filter(|pending| pending.end <= committed).map(|pending| pending.tables);
        Ok(missed.reduce(|all, tables| [all, tables].concat()))
    }

    /// Applies an announced migration that no commit has applied.
    pub(crate) async fn apply_unless_applied(&self, migration: &Migration) -> Result<(), Cause> {
        Box::pin(self.apply_aside(migration, true)).await.map_err(target_error)
    }

    /// Prepares the target for an initial snapshot that has no rows to carry its migration.
    pub(crate) async fn start_without_rows(&self, migration: &Migration) -> Result<(), Cause> {
        Box::pin(self.apply_aside(migration, false)).await.map_err(target_error)
    }

    async fn apply_aside(&self, migration: &Migration, is_announced: bool) -> Result<(), SinkError> {
        let mirrored = &self.mirrored;
        let mut session = connect(&self.settings, COMMITTER).await?.session;
        act_as_replica(&mut session).await?;
        control::ensure(&session, &self.settings).await?;
        session.allow_slow_calls(&self.settings.database).await?;
        session.begin("").await?;
        // The row's lock also keeps a replaced process from applying the migration after its successor.
        if !is_announced || self.remove(&session, migration.id).await? {
            let intact = IntactTables::read(&session, &self.settings).await?;
            Migrator::new(self.settings.clone(), mirrored).apply(&session, migration, &mut false).await?;
            intact.forget_displaced(&session, &self.settings).await?;
        }
        Ok(session.end(DOING, "COMMIT").await?)
    }

    /// Stores the history under the nil id, and removes every pending migration, which that history supersedes.
    async fn write_history(&self, session: &Session, catalog: &Catalog) -> Result<(), Failure> {
        for (id, _) in self.read(session, PENDING).await? {
            self.remove(session, id).await?;
        }
        let history = serde_json::to_string(catalog).map_err(|error| Failure::permanent(DOING, error.to_string()))?;
        if self.read(session, HISTORY).await?.pop().is_none_or(|(_, recorded)| recorded != history) {
            self.remove(session, Uuid::nil()).await?;
            self.insert(session, HISTORY, Uuid::nil(), &history).await?;
        }
        Ok(())
    }

    /// Records a migration as part of the job's transaction.
    pub(super) async fn record(&self, session: &Session, migration: &Migration) -> Result<(), Failure> {
        let requests = self.requests(session).await?;
        let is_done = |request: &&Request| {
            request.has_response || migration.requests.contains(&request.id) || (migration.is_first && !request.exports)
        };
        for request in requests.iter().filter(is_done) {
            self.remove(session, request.id).await?;
            if let Some(name) = migration.exported.as_ref().filter(|_| request.exports && !request.has_response) {
                self.insert(session, RESPONSE, request.id, name).await?;
            }
        }
        self.write_history(session, &migration.current).await
    }
}
