//! The sink and its options.

use std::{fmt, future::ready, sync::Arc, time::Duration};

use ratified_runtime::{
    Cause, CheckpointHint, SinkError,
    author::{Capabilities, json_content},
    direct::{Direct, Spool},
    job::{DeadLetter, IntoSink},
    spi::{CapabilitiesExt as _, Notices, SinkContext},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    Driver, HandlerFuture, Isolation, Rejects, StartCheck,
    after_commit::AfterCommit,
    control::Control,
    cursor_row::MoveRow,
    driver::is_postgres,
    handler::{BatchSizes, Function, Handler, LARGE_BATCH, guarded},
    invalidation::Invalidation,
    on_begin::OnBegin,
    pool_use::PoolUse,
    statements::Statements as _,
    store::Store,
    survey::LastSurvey,
    transaction::{DEFAULT_TIMEOUT, LastCommit},
};

const WRITE_TIME: Duration = Duration::from_millis(500);
/// PostgreSQL keeps every version of a row until the commit, so a long transaction slows a handler that updates rows
/// repeatedly.
const MIN_BATCH_WRITE_TIME: Duration = Duration::from_millis(125);

/// Runs your statements in the transaction that commits the job's position. It takes the pool of any [`Driver`], and
/// lends that driver's own connection type to the handler.
///
/// ```no_run
/// use ratified::prelude::*;
///
/// #[derive(serde::Deserialize)]
/// struct Order { customer: String, cents: i64 }
///
/// # async fn run(pool: sqlx::PgPool) -> Result<(), RunError> {
/// let sink = SqlSink::each(&pool, "balances", |db, order: &Order| Box::pin(async move {
///     let update = sqlx::query("UPDATE balances SET cents = cents + $1 WHERE customer = $2");
///     update.bind(order.cents).bind(&order.customer).execute(db).await?;
///     Ok(())
/// }));
/// Job::named("orders")
///     .source(JsonLinesSource::<Order>::new("orders.jsonl"))
///     .sink(sink)
///     .dead_letters(SqlSink::dead_letters(&pool, "rejects"))
///     .state_in_destination()
///     .run()
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// The handler may run several times for a record, but only one run commits. It must therefore **read and write only
/// through `db`**, never through the pool. Clear its caches in [`on_invalidate`](Self::on_invalidate), notify others in
/// [`after_commit`](Self::after_commit), and test it with [`check_handler`](crate::spi::check_handler).
///
/// | Your function takes | The handler runs |
/// |---|---|
/// | `&mut PgConnection` or `&mut MySqlConnection` | `save(db, order).await?` |
/// | `impl Executor` or `impl Acquire` | `save(&mut *db, order).await?` |
/// | sqlx's `&mut Transaction` | `let mut tx = db.begin().await?; save(&mut tx, order).await?; tx.commit().await?` |
/// | A pool | `save(db, order).await?`, after you have changed that parameter to a connection |
/// | `&self`, with a pool inside | `store.save(db, order).await?`, with a new parameter. Clone `store` before `Box::pin` |
/// | tokio-postgres's `&Transaction`, or with deadpool `&Client` | `save(db, order).await?` |
/// | `&impl tokio_postgres::GenericClient` | The same. With deadpool, `save(&***db, order).await?` |
/// | A slice of records | The same, in [`batch`](Self::batch) |
///
/// | The handler's error | The job |
/// |---|---|
/// | A violated constraint, a bad value or [`Cause::invalid_record`] | Undoes that input's statements, and writes a dead letter |
/// | A deadlock, an outage, a timeout or [`Cause::temporary`] | Rolls back and retries |
/// | Any other | Rolls back and stops |
///
/// The pool needs at least two connections. The first run creates the tables `ratified_sqlx_markers` and
/// `ratified_sqlx_state` in the current schema. `docs/connectors/sqlx.md` has their permissions and the sink's limits.
pub struct SqlSink<D: Driver, R> {
    pub(crate) control: Arc<Control<D>>, // The pool, the main table and the sink's control tables.
    pub(crate) handler: Handler<D, R>,
    pub(crate) move_row: Option<MoveRow<D::Connection>>, // Set by `cursor_row`.
    pub(crate) on_begin: Vec<OnBegin<D::Connection>>,
    pub(crate) after_commit: AfterCommit,
    pub(crate) timeout: Duration,
    pub(crate) isolation: Option<Isolation>,
    is_only_writer: bool,
    is_idempotent: bool,
    overwrites: Option<bool>,
    /// What the program has declared besides those.
    pub(crate) declared: Capabilities,
    pub(crate) notices: Notices,
    /// Whether the program has called `transaction_per_input` or `transaction_per_page`.
    pub(crate) has_chosen_sharing: bool,
    pub(crate) survey: LastSurvey, // What a flush must check in this database, such as deferred constraints.
    /// Whether records that share a transaction read one snapshot, although the program has not chosen that.
    pub(crate) has_stale_reads: OnceCell<bool>,
    /// The partitions of a group take turns. They would otherwise exhaust the pool, and deadlock on shared rows.
    /// The value is set if the last transaction has committed.
    pub(crate) turn: Arc<Mutex<Option<LastCommit>>>,
}

impl<D: Driver, R: Send + Sync + 'static> SqlSink<D, R> {
    /// Calls `handler` for each record, in order. `table` is the main table that it writes, and must exist. It may
    /// write others.
    pub fn each<F>(pool: &D, table: &str, handler: F) -> Self
    where
        F: for<'a> Fn(D::Db<'a>, &'a R) -> HandlerFuture<'a> + Send + Sync + 'static,
    {
        Self::new(
            Arc::new(Control::new(pool, table)),
            Function::Each(Box::new(move |connection, input, _| handler(D::lend(connection), input))),
        )
    }

    /// Like [`each`](Self::each), for batches that are never empty. The job splits a rejected batch until it has found
    /// the record, which takes about 100 round trips. [`batch_with_rejects`](Self::batch_with_rejects) avoids that.
    ///
    /// The sink splits a batch for which a statement has more than 65,535 parameters. A single such record is invalid.
    pub fn batch<F>(pool: &D, table: &str, handler: F) -> Self
    where
        F: for<'a> Fn(D::Db<'a>, &'a [R]) -> HandlerFuture<'a> + Send + Sync + 'static,
    {
        Self::batch_with_rejects(pool, table, move |db, records, _| handler(db, records))
    }

    /// Like [`batch`](Self::batch), for a handler that finds invalid records itself. It names each in [`Rejects`], and
    /// writes the others. The named records become dead letters, and the rest of the batch stays.
    ///
    /// ```no_run
    /// use ratified::prelude::*;
    ///
    /// struct Usage { tenant: String, units: i64 }
    ///
    /// fn usage(pool: &sqlx::PgPool) -> SqlSink<sqlx::PgPool, Usage> {
    ///     SqlSink::batch_with_rejects(pool, "usage", |db, events: &[Usage], rejects| Box::pin(async move {
    ///         let known: Vec<String> = sqlx::query_scalar("SELECT name FROM tenants").fetch_all(&mut *db).await?;
    ///         let mut tenants = Vec::new();
    ///         let mut units = Vec::new();
    ///         for (index, event) in events.iter().enumerate() {
    ///             if known.contains(&event.tenant) {
    ///                 tenants.push(event.tenant.as_str());
    ///                 units.push(event.units);
    ///             } else {
    ///                 rejects.add(index, "unknown tenant");
    ///             }
    ///         }
    ///         let insert = sqlx::query("INSERT INTO usage SELECT * FROM unnest($1, $2)");
    ///         insert.bind(tenants).bind(units).execute(db).await?;
    ///         Ok(())
    ///     }))
    /// }
    /// ```
    ///
    /// **Write nothing for a named record.** The sink does not undo it, and
    /// [`check_handler`](crate::spi::check_handler) finds a handler that does. If the handler returns an error, its
    /// rejects do not count.
    ///
    /// In these cases, a named record rejects its batch, and the job repeats the others without it:
    ///
    /// * The previous checkpoint had no rejected record. The job then repeats the whole checkpoint once.
    /// * An input of the batch has several outputs. They become one dead letter together.
    /// * The sink is a member of a `Composite`.
    ///
    /// Without a dead-letter sink, a named record is like any other [invalid one](Cause::invalid_record).
    pub fn batch_with_rejects<F>(pool: &D, table: &str, handler: F) -> Self
    where
        F: for<'a> Fn(D::Db<'a>, &'a [R], &'a mut Rejects) -> HandlerFuture<'a> + Send + Sync + 'static,
    {
        let function = Function::Batch(
            Box::new(move |connection, records, rejects| handler(D::lend(connection), records, rejects)),
            BatchSizes::new(),
        );
        Self::new(Arc::new(Control::new(pool, table)), function)
    }

    fn new(control: Arc<Control<D>>, function: Function<D, R>) -> Self {
        let mut hint = CheckpointHint::default().write_time(WRITE_TIME);
        // In MySQL, a larger batch could exceed max_allowed_packet.
        if matches!(function, Function::Batch(..)) && is_postgres::<D>() {
            hint = hint.min_write_time(MIN_BATCH_WRITE_TIME).batch_records(LARGE_BATCH);
        }
        Self {
            control,
            handler: Handler {
                function: Arc::new(function),
                invalidation: Invalidation::default(),
                pool_use: Default::default(),
            },
            move_row: None,
            on_begin: Vec::new(),
            after_commit: AfterCommit::default(),
            timeout: DEFAULT_TIMEOUT,
            isolation: None,
            is_only_writer: false,
            is_idempotent: false,
            overwrites: None,
            declared: Capabilities::default().checkpoint_hint(hint),
            notices: Notices::default(),
            has_chosen_sharing: false,
            survey: LastSurvey::default(),
            has_stale_reads: OnceCell::new(),
            turn: Arc::default(),
        }
    }

    /// The isolation level of the handler's transactions. Default: that of the pool's sessions.
    ///
    /// At MySQL's default, REPEATABLE READ, the records of a transaction share one snapshot. A read after
    /// `SELECT ... FOR UPDATE` can then miss what the lock's last holder wrote. So on MySQL, a handler of
    /// [`each`](Self::each) has a [transaction per input](Self::transaction_per_input) until you choose a level.
    /// [`Isolation::ReadCommitted`] is right unless the handler relies on gap locks.
    #[must_use]
    pub const fn isolation(mut self, level: Isolation) -> Self {
        self.isolation = Some(level);
        self
    }

    /// With `true`, commits after each input, so that no input sees another's snapshot, locks, local settings or
    /// temporary tables. This is much slower. `false` declares that sharing them is right.
    ///
    /// Without this call, a job chooses a transaction per input for [`each`](Self::each) on MySQL without an
    /// [`isolation`](Self::isolation). On PostgreSQL, it does so once the handler has left a setting, a role or
    /// temporary rows behind. It then keeps each [`Page`](ratified_runtime::job::Page) whole, and stops if the records
    /// of one may affect each other.
    ///
    /// `true` applies to `Job::named` and its commands, and overrides the job's sizes of checkpoints and batches. It
    /// also splits pages. The outputs of one input still share a transaction, as do the changes of one captured
    /// transaction. With `JobSink`, commit after each input yourself.
    #[must_use]
    pub const fn transaction_per_input(mut self, is_enabled: bool) -> Self {
        self = self.transaction_per_page(is_enabled);
        self.declared.checkpoint_hint.splits_pages = is_enabled;
        self
    }

    /// Like [`transaction_per_input`](Self::transaction_per_input), but the records of one
    /// [`Page`](ratified_runtime::job::Page) commit together. A [`cursor_row`](Self::cursor_row) then always matches
    /// the output.
    #[must_use]
    pub const fn transaction_per_page(mut self, is_enabled: bool) -> Self {
        self.declared.checkpoint_hint.is_per_input = is_enabled;
        self.declared.checkpoint_hint.splits_pages = false;
        self.has_chosen_sharing = true;
        self
    }

    /// Declares that the handler only reads through the pool. Otherwise the job stops if most early calls take a pooled
    /// connection, and it seems to be the one that writes. Default: `false`.
    #[must_use]
    pub fn allow_pool_reads(mut self, is_allowed: bool) -> Self {
        self.handler.pool_use = Arc::new(if is_allowed { PoolUse::ALLOWED } else { PoolUse::default() }.into());
        self
    }

    /// Declares whether a record can replace or delete the result of another, as an upsert does. `redrive` needs
    /// `--overwrite` unless this is set to `false`.
    #[must_use]
    pub const fn overwrites(mut self, overwrites: bool) -> Self {
        self.overwrites = Some(overwrites);
        self
    }

    /// Declares that applying the same input again gives the same rows. A job without a position then starts although
    /// the table has rows. Commands and errors offer a replay without emptying the table, and
    /// [`only_writer`](Self::only_writer) has no effect. Default: `false`.
    #[must_use]
    pub const fn idempotent(mut self, is_idempotent: bool) -> Self {
        self.is_idempotent = is_idempotent;
        self
    }

    /// Declares that the order of transactions matters. A job always keeps that order. Engines and half messages
    /// cannot, and reject the sink. Default: `false`.
    #[must_use]
    pub const fn ordered(mut self, is_ordered: bool) -> Self {
        self.declared.is_ordered = is_ordered;
        self
    }

    /// Shows a rejected output of a stateful step or a timer in its dead letter, for example with
    /// `ratified::author::json_content`. Without this call, the letter holds the input, and a timer's rejected output
    /// stops the job. A `serde_json::Value` needs no call.
    #[must_use]
    pub fn record_content(mut self, show: impl Fn(&R) -> Option<Vec<u8>> + Send + Sync + 'static) -> Self {
        self.declared = self.declared.record_content(show);
        self
    }

    /// Adds a check that a new copy must pass before it replaces a running one or waits as its standby. Use it to
    /// prepare the handler's statements, so that a deploy with wrong SQL fails while the old copy still runs.
    ///
    /// The check has 60 seconds, and its transaction is rolled back. It should take no row locks.
    #[must_use]
    pub fn start_check<F>(mut self, check: F) -> Self
    where
        F: for<'a> StartCheck<'a, D::Db<'a>> + Send + Sync + 'static,
    {
        let control = self.control.clone();
        let check = Arc::new(check);
        self.declared = self.declared.start_check(move |_| run_start_check(control.clone(), check.clone()));
        self
    }

    /// Declares any other [capability](Capabilities), such as further targets, a probe of other tables or a call at a
    /// rename.
    #[must_use]
    pub fn declare(mut self, change: impl FnOnce(Capabilities) -> Capabilities) -> Self {
        self.declared = change(self.declared);
        self
    }

    /// The time for one call of the handler, after which the job rolls back and retries. Default: 60 seconds.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Declares that all of the job's output is rows of this table, to which nobody else adds. Commands and errors then
    /// know that a replay into an empty table repeats nothing. Default: `false`.
    #[must_use]
    pub const fn only_writer(mut self, is_only_writer: bool) -> Self {
        self.is_only_writer = is_only_writer;
        self
    }

    /// A sink for engines, half messages and later members of a `Composite`. It spools records in a control table, and
    /// calls the handler after the decision. See [`Direct::write_ahead`].
    pub fn write_ahead(self) -> Direct<Self>
    where
        R: Serialize + DeserializeOwned,
    {
        let spool = Spool::store(Store(self.control.clone()));
        Direct::new(self.record_content(json_content)).write_ahead(spool).spool_in_destination(true)
    }

    /// Like [`write_ahead`](Self::write_ahead), for a job's `dead_letters`. The sink gets a marker apart from the
    /// output's.
    ///
    /// If the job's output is a `SqlSink` on the same pool, this handler runs at the end of that sink's transaction
    /// instead. It keeps a transaction of its own if it has an `isolation`, an `on_invalidate`, or a choice of
    /// `transaction_per_input` or `transaction_per_page`. So does a handler of [`each`](Self::each) for more than 500
    /// letters of one checkpoint.
    pub fn for_dead_letters(self) -> Direct<Self>
    where
        R: Serialize + DeserializeOwned,
    {
        self.control.set_for_letters();
        self.write_ahead()
    }

    /// Whether the default level gives a transaction one snapshot, and the program has made no choice about that.
    pub(crate) fn may_read_stale_rows(&self) -> bool {
        let has_chosen = self.isolation.is_some() || self.has_chosen_sharing;
        D::Dialect::STALE_READS.is_some() && !has_chosen && !self.control.is_for_letters()
    }

    pub(crate) fn all_capabilities(&self) -> Capabilities {
        let [for_job, for_state, for_start, for_records, for_system, for_owners, for_rows, for_position] =
            [(); 8].map(|()| self.control.clone());
        let mut capabilities = self
            .declared
            .clone()
            .target(self.control.home.get().map_or(&self.control.table, |home| &home.spelling))
            .tracks_position(self.move_row.is_some() || !self.on_begin.is_empty() || self.after_commit.is_used())
            .idempotent(self.is_idempotent)
            .cheap_commits(true)
            .notices(self.notices.clone())
            .record_content(json_content::<serde_json::Value>)
            .on_job(move |job| for_job.join(job))
            .state_store(move || Store(for_state.clone()))
            .start_check(move |_| for_start.clone().check_start())
            .other_records(move |client| for_records.clone().other_records(client))
            .system_id(move || for_system.clone().system_id());
        if self.control.is_for_letters() {
            capabilities = capabilities.commit_owners(move |commits| for_owners.clone().commit_owners(commits));
        }
        // Such a handler was probably written for a transaction of its own. READ COMMITTED would remove its gap locks.
        if self.may_read_stale_rows() && matches!(*self.handler.function, Function::Each(_)) {
            capabilities.checkpoint_hint.is_per_input = true;
        }
        if let Some(overwrites) = self.overwrites {
            capabilities = capabilities.overwrites(move || ready(Ok(overwrites)));
        }
        // A cursor row keeps the position even if the job loses its own, so a start cannot repeat output.
        let is_safe = self.is_idempotent || self.move_row.is_some();
        capabilities = capabilities.needs_position(move || {
            let control = for_position.clone();
            async move { Ok(!is_safe && control.may_have_rows().await?) }
        });
        let has_rows = move || {
            let control = for_rows.clone();
            async move { control.has_rows().await }
        };
        // `has_output` reports rows that a replay would duplicate, and `has_keyed_output` rows that it would overwrite.
        if self.is_idempotent {
            capabilities.has_output(|| ready(Ok(false))).has_keyed_output(has_rows)
        } else if self.is_only_writer {
            capabilities.has_output(has_rows).has_keyed_output(|| ready(Ok(false)))
        } else {
            capabilities
        }
    }

    /// Calls `clear` before the handler's next call whenever its earlier work may have been undone, or another copy of
    /// the job or a command may have written. Use it to empty a cache that the handler fills through `db`.
    ///
    /// ```no_run
    /// use std::{collections::HashMap, sync::{Arc, Mutex}};
    /// use ratified::prelude::*;
    ///
    /// type Ids = Arc<Mutex<HashMap<String, i64>>>;
    ///
    /// async fn add_post(db: &mut sqlx::PgConnection, ids: Ids, author: &str) -> Result<(), BoxError> {
    ///     let upsert = "INSERT INTO authors (name) VALUES ($1)
    ///                   ON CONFLICT (name) DO UPDATE SET name = $1 RETURNING id";
    ///     let cached = ids.lock().unwrap().get(author).copied();
    ///     let id = match cached {
    ///         Some(id) => id,
    ///         None => sqlx::query_scalar(upsert).bind(author).fetch_one(&mut *db).await?,
    ///     };
    ///     ids.lock().unwrap().insert(author.to_owned(), id);
    ///     sqlx::query("INSERT INTO posts (author) VALUES ($1)").bind(id).execute(db).await?;
    ///     Ok(())
    /// }
    ///
    /// fn posts(pool: &sqlx::PgPool) -> SqlSink<sqlx::PgPool, String> {
    ///     let ids = Ids::default();
    ///     let cache = ids.clone();
    ///     SqlSink::each(pool, "posts", move |db, author: &String| Box::pin(add_post(db, ids.clone(), author)))
    ///         .on_invalidate(move || cache.lock().unwrap().clear())
    /// }
    /// ```
    ///
    /// It runs before the first call, and after a rejected record, a split batch, a retry, a takeover, a command or a
    /// restore of the database. It does not run while one copy commits undisturbed, and never during a handler's call.
    ///
    /// * It can run in the middle of a transaction whose earlier records still commit.
    /// * It does not report the writes of other programs and jobs, or the handler's own nested rollbacks. Run `redrive`
    ///   with a version of the program that makes this call too.
    /// * Each transaction updates one more row of the control tables. The copies of a consumer group and the workers of
    ///   an engine therefore take turns, and each change of writer clears the cache. They are often faster without one.
    /// * Each call adds a callback. A panic in one stops the job.
    #[must_use]
    pub fn on_invalidate(mut self, clear: impl Fn() + Send + Sync + 'static) -> Self {
        self.handler.invalidation.callbacks.push(Box::new(clear));
        self
    }
}

/// Runs the user's start check. Closing the connection rolls it back.
async fn run_start_check<D: Driver, F>(control: Arc<Control<D>>, check: Arc<F>) -> Result<(), SinkError>
where
    F: for<'a> StartCheck<'a, D::Db<'a>>,
{
    let mut connection = control.connect().await?;
    connection.begin("START TRANSACTION").await.map_err(|failure| control.failed(failure))?;
    let db = connection.inner().map_err(|failure| control.failed(failure))?;
    let work = async {
        let checking = check(D::lend(db));
        checking.await
    };
    guarded::<D, _>(work, DEFAULT_TIMEOUT).await.map_err(|failure| control.failed(failure))
}

impl<D: Driver> SqlSink<D, DeadLetter> {
    /// Writes a job's dead letters to a table with the text columns `position`, `content` and `reason`. In MySQL, they
    /// must be `longtext` in the character set `utf8mb4`. The job checks the table when it starts.
    ///
    /// If the table then has a text column `job` that can hold the job's name, each letter gets that name.
    ///
    /// If the job's output is a `SqlSink` on the same pool, the letters are part of its transaction. Otherwise they are
    /// spooled, and a second transaction writes them.
    ///
    /// The job stops if a trigger drops a letter, or stores it in a table that does not inherit from this one.
    pub fn dead_letters(pool: &D, table: &str) -> Direct<Self> {
        let mut control = Control::new(pool, table);
        control.has_letters = true;
        let control = Arc::new(control);
        let shared = control.clone();
        let insert = Function::Batch(
            Box::new(move |connection: &mut D::Connection, letters: &[DeadLetter], _| {
                let control = shared.clone();
                Box::pin(async move { control.insert_letters(connection, letters).await })
            }),
            BatchSizes::new(),
        );
        Self::new(control, insert).for_dead_letters()
    }
}

impl<D: Driver, R: Send + Sync + 'static> IntoSink for SqlSink<D, R> {
    type Sink = Direct<Self>;

    fn into_sink(self, context: &SinkContext) -> Result<Direct<Self>, Cause> {
        if context.is_dead_letters {
            return Err(Cause::new("call .for_dead_letters() on this SqlSink, or use SqlSink::dead_letters"));
        }
        Ok(Direct::new(self))
    }
}

impl<D: Driver, R> fmt::Debug for SqlSink<D, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlSink").field("table", &self.control.table).finish_non_exhaustive()
    }
}
