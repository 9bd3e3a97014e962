//! A mirror's records in the target's control table `staged`, through which its source, its sink and commands talk.
//!
//! The column `client` has the kind of record: the history, a pending migration, a request to the job for a copy or a
//! verification, or the job's response to the latter, which names an exported snapshot.

use std::{collections::BTreeMap, fmt, sync::Arc};

use ratified_runtime::{Cause, SinkError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    migrate::{Effects, Migrator},
    reconcile::Need,
    settings::{Mirrored, act_as_replica, connect_separately, target_error},
};
use crate::{
    cdc::{Lsn, catalog::Catalog, migration::Migration},
    database::{Failure, Session},
    sink::{
        config::{MirrorHooks as _, Settings},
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
    #[serde(default, rename = "exports")]
    pub(crate) is_verification: bool,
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
        Self { id: Uuid::new_v4(), has_response: false, table, reason, is_verification: false, requester: None }
    }

    pub(super) fn verification(requester: Option<i32>) -> Self {
        Self { is_verification: true, requester, ..Self::new(0, "a verification was requested") }
    }
}

#[derive(Clone)]
pub(crate) struct Notes {
    settings: Arc<Settings>,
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
        Self { key: mirrored.notes_key(&settings), mirrored: Arc::new(mirrored.clone()), settings }
    }

    fn migrator(&self) -> Migrator {
        Migrator::new(self.settings.clone(), &self.mirrored)
    }

    pub(super) async fn connect(&self) -> Result<Session, Cause> {
        connect_separately(&self.settings).await.map_err(target_error)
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

    pub(super) async fn exported_snapshot(&self, session: &Session, id: Uuid) -> Result<Option<String>, Failure> {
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
    pub(crate) async fn record_if_target_unchanged(&self, migration: &Migration) -> Result<bool, Cause> {
        if self.mirrored.policy.follows_schema || !migration.keeps_tables_and_rows() {
            return Ok(false);
        }
        let session = self.connect().await?;
        let changes = self.migrator().plan(&session, migration).await.map_err(target_error)?;
        if !changes.copies.is_empty() || changes.steps.iter().any(|step| step.need != Need::Optional) {
            return Ok(false); // Only an `Optional` step is left out when the mirror does not follow the schema.
        }
        or_empty(self.write_history(&session, &migration.current).await)?;
        Ok(true)
    }

    /// Records, outside the job's transaction, that a migration is pending. Applying it removes the record, so the
    /// source can tell whether a commit has done that.
    pub(crate) async fn record_pending(&self, migration: &Migration, end: Lsn) -> Result<(), Cause> {
        let pending = Pending { end, tables: migration.replaced.keys().copied().collect() };
        let content = serde_json::to_string(&pending).map_err(Cause::new)?;
        Ok(or_empty(self.insert(&self.connect().await?, PENDING, migration.id, &content).await)?)
    }

    /// If the job has committed a position past a migration that the target lacks, the tables whose rows that replaces.
    pub(crate) async fn missed_copies(&self, committed: Lsn) -> Result<Option<Vec<u32>>, Cause> {
        let notes = self.read(&self.connect().await?, PENDING).await?;
        let pending = notes.iter().filter_map(|(_, json)| serde_json::from_str::<Pending>(json).ok());
        let missed = pending.filter(|pending| pending.end <= committed).map(|pending| pending.tables);
        Ok(missed.reduce(|all, tables| [all, tables].concat()))
    }

    pub(crate) async fn apply_if_still_pending(&self, migration: &Migration) -> Result<(), Cause> {
        Box::pin(self.apply_separately(migration, Some(migration.id))).await.map_err(target_error)
    }

    /// Prepares the target for an initial snapshot that has no rows to carry its migration.
    pub(crate) async fn start_without_rows(&self, migration: &Migration) -> Result<(), Cause> {
        Box::pin(self.apply_separately(migration, None)).await.map_err(target_error)
    }

    /// Applies a migration in a transaction of its own. Does nothing if the record `if_pending` is gone.
    async fn apply_separately(&self, migration: &Migration, if_pending: Option<Uuid>) -> Result<(), SinkError> {
        let mut session = connect(&self.settings, COMMITTER).await?.session;
        act_as_replica(&mut session).await?;
        control::ensure(&session, &self.settings).await?;
        session.allow_slow_calls(&self.settings.database).await?;
        session.begin("").await?;
        // The row's lock also keeps a replaced process from applying the migration after its successor.
        if if_pending.is_none() || self.remove(&session, migration.id).await? {
            // The sink records its tables to notice a replacement. It forgets those that this drops or renames.
            let intact = IntactTables::read(&session, &self.settings).await?;
            self.migrator().apply(&session, migration, &mut Effects::default()).await?;
            intact.forget_replaced(&session, &self.settings).await?;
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

    /// Stores a migration's history in the open transaction. Removes the requests that it fulfils, and old responses.
    pub(super) async fn record(&self, session: &Session, migration: &Migration) -> Result<(), Failure> {
        let requests = self.requests(session).await?;
        let is_fulfilled = |request: &Request| {
            migration.requests.contains(&request.id) || (migration.is_first && !request.is_verification)
        };
        for request in requests.iter().filter(|request| request.has_response || is_fulfilled(request)) {
            self.remove(session, request.id).await?;
            let awaits_snapshot = request.is_verification && !request.has_response;
            if awaits_snapshot && let Some(name) = &migration.exported {
                self.insert(session, RESPONSE, request.id, name).await?;
            }
        }
        self.write_history(session, &migration.current).await
    }
}
