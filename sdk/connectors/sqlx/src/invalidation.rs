//! Notifies the program when its memory of the database may be wrong.
//!
//! Each transaction of the handler first replaces a token in a row of the marker table, which all of the job's clients
//! share. Any other token than this sink's last one means a rollback, a failed commit, a restore or another writer.
//! The row's lock keeps other writers out until the transaction ends.
//!
//! Two events leave the token unchanged, and are marked directly: a rollback to a savepoint, and the opening of a
//! client, which follows each takeover and each command that moves the job.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use ratified_runtime::SinkError;
use tokio::sync::OnceCell;
use uuid::Uuid;

use crate::{
    Driver,
    connection::Connection,
    control::Control,
    driver::is_postgres,
    failure::Failure,
    statements::{Statements as _, text},
};

#[derive(Default)]
pub(crate) struct Invalidation {
    pub(crate) callbacks: Vec<Box<dyn Fn() + Send + Sync>>,
    is_stale: AtomicBool,
    /// That of this sink's last transaction, whatever its outcome.
    token: Mutex<Uuid>,
    /// Stays empty without callbacks.
    row: OnceCell<TokenRow>,
}

/// Both fields are SQL.
struct TokenRow {
    table: String,
    name: String,
}

impl Invalidation {
    pub(crate) fn mark_stale(&self) {
        self.is_stale.store(true, SeqCst);
    }

    pub(crate) fn is_due(&self) -> bool {
        !self.callbacks.is_empty() && self.is_stale.load(SeqCst)
    }

    /// The caller must have the sink's open transaction, so that no handler is running.
    pub(crate) fn notify_if_due(&self) {
        if self.is_stale.swap(false, SeqCst) {
            self.callbacks.iter().for_each(|clear| clear());
        }
    }

    /// Creates the row ahead of the transaction. In MySQL, updating a missing row would lock a gap of the table.
    pub(crate) async fn create_row<D: Driver>(&self, control: &Control<D>) -> Result<(), SinkError> {
        if self.callbacks.is_empty() {
            return Ok(());
        }
        let create = || async {
            let job = control.job().map_or("", |job| job.name.as_str());
            let name = format!("writer/{job}/{}", control.home().await?.spelling);
            let row = TokenRow { table: control.tables().await?.markers.clone(), name: text::<D::Dialect>(&name) };
            if control.marker(&name).await?.is_none() {
                control.run(&D::Dialect::insert_if_absent(&row.table, &format!("{}, ''", row.name))).await?;
            }
            Ok::<_, SinkError>(row)
        };
        self.row.get_or_try_init(create).await.map(drop)
    }

    /// Returns whether the sink has a token.
    pub(crate) async fn replace_token<D: Driver>(&self, connection: &mut Connection<D>) -> Result<bool, Failure> {
        let Some(row) = self.row.get() else { return Ok(false) };
        let next = Uuid::new_v4();
        let last = std::mem::replace(&mut *self.token.lock().unwrap_or_else(PoisonError::into_inner), next);
        let [compare_and_set, overwrite] = row.statements::<D>(last, next);
        if !connection.run(compare_and_set).await?.has("1") {
            self.mark_stale();
            connection.execute(&overwrite).await?;
        }
        Ok(true)
    }
}

impl TokenRow {
    /// A compare-and-set that returns its row count, and a write that also recreates the row after a restore.
    fn statements<D: Driver>(&self, last: Uuid, next: Uuid) -> [String; 2] {
        let Self { table, name } = self;
        let [last, next] = [last, next].map(|token| D::Dialect::bytes(token.to_string().as_bytes()));
        if is_postgres::<D>() {
            // At SERIALIZABLE, the scan of an UPDATE would conflict with the markers of unrelated jobs.
            let update = format!("ON CONFLICT (name) DO UPDATE SET value = {next}");
            let compare_and_set = format!(
                "WITH changed AS (INSERT INTO {table} AS token VALUES ({name}, '') {update} WHERE token.value = {last} \
                 RETURNING value) SELECT count(*)::text FROM changed WHERE value <> ''"
            );
            [compare_and_set, format!("INSERT INTO {table} VALUES ({name}, {next}) {update}")]
        } else {
            // A plain read would fix the transaction's snapshot before the handler has taken its locks.
            let update = format!("UPDATE {table} SET value = {next} WHERE name = {name} AND value = {last}");
            let overwrite =
                format!("INSERT INTO {table} VALUES ({name}, {next}) ON DUPLICATE KEY UPDATE value = {next}");
            [D::Dialect::counted(&update), overwrite]
        }
    }
}
