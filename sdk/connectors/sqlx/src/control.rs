//! The sink's own statements outside the handler's transaction: setup and eviction.

use std::sync::{
    Arc, Mutex, OnceLock, Weak,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use std::{collections::BTreeMap, time::Duration};

use ratified_runtime::{
    ClientName, SinkError,
    direct::Marker,
    spi::{JobContext, commit_row},
};
use tokio::{sync::OnceCell, time::Instant};

use crate::{
    Driver,
    attachments::Deciding,
    connection::Connection,
    failure::Failure,
    home::Home,
    lease::Lease,
    letters::LetterTable,
    statements::{Kind, LETTERS, MARKERS, Reply, STATE, Statements, from_base64, qualified, text},
};

/// One holds the handler's transaction, while another writes heartbeats or reads a large spool.
const MIN_CONNECTIONS: usize = 2;
const STANDBY: &str =
    "the server is a standby or is read-only. A running job continues once its address leads to the primary";

pub(crate) struct Control<D: Driver> {
    pub(crate) pool: D,
    pub(crate) address: String,
    pub(crate) table: String,
    /// The table is that of [`SqlSink::dead_letters`](crate::SqlSink::dead_letters).
    pub(crate) has_letters: bool,
    pub(crate) letter_table: OnceCell<LetterTable>,
    /// Which control tables have the job's position. See `home`.
    pub(crate) home: OnceCell<Home>,
    /// Stands in for `home` while the table does not exist.
    pub(crate) no_home: Home,
    pub(crate) lease: Lease<D>, // A connection that is kept between commits, in an empty transaction.
    /// The table's last token, which changes if it is recreated, and an SQL condition that holds while it is valid.
    pub(crate) token: Mutex<Option<(String, String)>>,
    /// The sink is a job's dead-letter sink, with any handler.
    is_for_letters: AtomicBool,
    job: OnceLock<Job<D>>,
    quoted_table: OnceCell<String>,
    tables: OnceCell<Tables>,
    has_connected: AtomicBool,
}

/// What the SQL sinks of one job share.
pub(crate) struct Job<D: Driver> {
    pub(crate) name: ClientName,
    pub(crate) deciding: Arc<Deciding<D>>, // The open transactions, which also store snapshots and spooled letters.
    output: Arc<OnceLock<Weak<Control<D>>>>,
}

impl<D: Driver> Job<D> {
    /// The `Control` of the job's first SQL sink, which is its output.
    pub(crate) fn output(&self) -> Option<Arc<Control<D>>> {
        self.output.get()?.upgrade()
    }
}

/// The control tables. Their names are qualified, because a handler may change the search path.
pub(crate) struct Tables {
    pub(crate) schema: String,
    pub(crate) markers: String,
    pub(crate) state: String,
    /// The sink changes a session setting, so that nothing commits after a handler's own `ROLLBACK`: the read-only
    /// default in PostgreSQL without a pooler, or `autocommit` in MySQL if it is on.
    pub(crate) guards_session: bool,
}

impl<D: Driver> Control<D> {
    pub(crate) fn new(pool: &D, table: &str) -> Self {
        Self {
            pool: pool.clone(),
            address: pool.address(),
            table: table.to_owned(),
            has_letters: false,
            letter_table: OnceCell::new(),
            home: OnceCell::new(),
            no_home: Home::new(table),
            lease: Lease::new(),
            token: Mutex::default(),
            is_for_letters: AtomicBool::new(false),
            job: OnceLock::new(),
            quoted_table: OnceCell::new(),
            tables: OnceCell::new(),
            has_connected: AtomicBool::new(false),
        }
    }

    pub(crate) fn set_for_letters(&self) {
        self.is_for_letters.store(true, Relaxed);
    }

    pub(crate) fn is_for_letters(&self) -> bool {
        self.is_for_letters.load(Relaxed)
    }

    pub(crate) fn marker_name(&self, client: &str) -> String {
        if self.is_for_letters() { format!("{LETTERS}{client}") } else { client.to_owned() }
    }

    pub(crate) fn join(self: &Arc<Self>, context: &mut JobContext) {
        let job = Job { name: context.name().clone(), deciding: context.shared(), output: context.shared() };
        job.output.get_or_init(|| Arc::downgrade(self));
        self.job.get_or_init(|| job);
    }

    /// `None` outside `Job::named` and `JobSink::named`.
    pub(crate) fn job(&self) -> Option<&Job<D>> {
        self.job.get()
    }

    /// The error of one of the sink's own statements, which no record can have caused.
    pub(crate) fn failed(&self, failure: Failure) -> SinkError {
        let message = format!("database {}: {}", self.address, failure.cause);
        match failure.kind {
            Kind::Temporary | Kind::ReadOnly => SinkError::indeterminate(message),
            _ => SinkError::unusable(message),
        }
    }

    pub(crate) async fn connect(&self) -> Result<Connection<D>, SinkError> {
        let size = self.pool.max_connections();
        if size < MIN_CONNECTIONS {
            let why = format!("the pool has max_connections({size}); raise it to at least {MIN_CONNECTIONS}");
            return Err(SinkError::unusable(why));
        }
        self.lease.end_after(Duration::ZERO).await; // Returns a kept connection to the pool.
        let connection = Connection::acquire(&self.pool).await.map_err(|mut failure| {
            // A password that has worked may be in the middle of its rotation.
            if failure.kind == Kind::Login && self.has_connected.load(Relaxed) {
                failure.kind = Kind::Temporary;
            }
            self.failed(failure)
        })?;
        if self.has_connected.load(Relaxed) {
            return Ok(connection);
        }
        Box::pin(self.check_product(connection)).await?;
        self.has_connected.store(true, Relaxed);
        Box::pin(Connection::acquire(&self.pool)).await.map_err(|failure| self.failed(failure))
    }

    /// Begins a transaction, on the leased connection if there is one. Also returns when the connection left its pool.
    pub(crate) async fn begin(&self, sql: &str) -> Result<(Connection<D>, Instant), SinkError> {
        if let Some((mut connection, acquired_at)) = self.lease.take() {
            connection.execute(&format!("COMMIT; {sql}")).await.map_err(|failure| self.failed(failure))?;
            return Ok((connection, acquired_at));
        }
        let mut connection = self.connect().await?;
        connection.begin(sql).await.map_err(|failure| self.failed(failure))?;
        Ok((connection, Instant::now()))
    }

    /// Rejects a server that only speaks the database's protocol, before any other statement reaches it.
    async fn check_product(&self, mut connection: Connection<D>) -> Result<(), SinkError> {
        let version = connection.run(D::Dialect::VERSION).await.map_err(|failure| self.failed(failure))?.0.concat();
        connection.release();
        match D::Dialect::UNSUPPORTED.iter().find(|(product, _)| version.contains(product)) {
            Some((_, why)) => Err(self.failed(Failure::new(Kind::Permanent, why))),
            None => Ok(()),
        }
    }

    /// Runs statements in a transaction of their own. A write takes one request, so a frozen process cannot hold its
    /// locks.
    ///
    /// A failover may lead to a standby, whose old marker would look like lost output. It fails with a conflict here.
    pub(crate) async fn run(&self, sql: &str) -> Result<Reply, SinkError> {
        let mut connection = self.connect().await?;
        let request = format!("{}; {}; {sql}; COMMIT", D::Dialect::begin_control(), D::Dialect::REQUIRE_PRIMARY);
        let reply = connection.run(request).await.map_err(|failure| {
            self.failed(if failure.is_conflict { Failure::new(Kind::Temporary, STANDBY) } else { failure })
        })?;
        connection.release();
        Ok(reply)
    }

    /// The quoted name of the sink's table, which is checked once.
    pub(crate) async fn checked_table(&self) -> Result<&String, SinkError> {
        let Self { table, address, .. } = self;
        let check = || async {
            match self.run(&D::Dialect::find_table(table)).await?.0.as_slice() {
                [quoted] => Ok(quoted.clone()),
                [] => Err(SinkError::unusable(format!(
                    "table {table:?} does not exist in database {address}; create it, correct the name or grant access \
                     to it"
                ))),
                [.., engine] => Err(SinkError::unusable(format!(
                    "table {table:?} has the engine {engine}, which cannot commit with the job's position; convert it \
                     to InnoDB"
                ))),
            }
        };
        self.quoted_table.get_or_try_init(check).await
    }

    /// `None` until the first write has created them.
    pub(crate) async fn existing_tables(&self) -> Result<Option<&Tables>, SinkError> {
        let elsewhere = self.home.get().and_then(|home| home.elsewhere.as_ref());
        if self.tables.get().zip(elsewhere).is_some_and(|(tables, schema)| tables.schema != *schema) {
            let why = "the table has appeared since this process started, and its position is in other control tables; \
                restart it";
            return Err(SinkError::unusable(why));
        }
        if !self.tables.initialized()
            && let Some(schema) = self.control_schema().await?
        {
            let guards_session = !self.run(&D::Dialect::session(D::LOGIN_SETTING)).await?.0.is_empty();
            let tables = Tables {
                markers: qualified::<D::Dialect>(&schema, MARKERS),
                state: qualified::<D::Dialect>(&schema, STATE),
                schema,
                guards_session,
            };
            self.tables.get_or_init(|| async { tables }).await;
        }
        Ok(self.tables.get())
    }

    pub(crate) async fn tables(&self) -> Result<&Tables, SinkError> {
        if let Some(tables) = self.existing_tables().await? {
            return Ok(tables);
        }
        self.checked_table().await?;
        let statements = D::Dialect::CONTROL_TABLES.trim().trim_end_matches(';').replace('\n', " ");
        let cause = match self.run(&format!("{}{statements}", D::Dialect::BEFORE_CREATE)).await {
            Err(SinkError::Rejected(cause)) => cause.to_string(),
            created => created.map(|_| "they are not visible".to_owned())?,
        };
        self.existing_tables().await?.ok_or_else(|| {
            SinkError::unusable(format!(
                "cannot create the control tables: {cause}. Add this to your migrations, and grant SELECT, INSERT, \
                 UPDATE and DELETE on both tables: {statements};"
            ))
        })
    }

    /// Checks the table and the permissions, without disturbing a running copy.
    pub(crate) async fn check_start(self: Arc<Self>) -> Result<(), SinkError> {
        self.checked_table().await?;
        if self.has_letters {
            self.letter_table().await?;
        }
        let Tables { markers, state, .. } = self.tables().await?;
        let no_change = format!("UPDATE {markers} SET value = value WHERE 1 = 0; DELETE FROM {state} WHERE 1 = 0");
        self.run(&no_change).await.map(drop)
    }

    /// The same under every address of the server. Tenants with equally named tables differ by their schemas.
    pub(crate) async fn system_id(self: Arc<Self>) -> Result<Option<String>, SinkError> {
        let schema = &self.home().await?.table_schema;
        match self.run(D::Dialect::SERVER_ID).await {
            // A proxy may not pass the query on. The address then identifies the server.
            Err(SinkError::Rejected(_)) => Ok(None),
            reply => Ok(Some(format!("{} {schema}", reply?.0.join(" ")))),
        }
    }

    /// Also `true` if row security hides some. `false` for a missing table, which the start check reports.
    pub(crate) async fn may_have_rows(&self) -> Result<bool, SinkError> {
        match self.checked_table().await {
            Err(SinkError::Rejected(_)) => return Ok(false),
            checked => checked?,
        };
        if self.has_rows().await? {
            // If they have escaped, the first transaction stops the job with a more precise remedy.
            return Ok(!self.has_escaped_rows().await?);
        }
        let Some(query) = D::Dialect::hidden_rows(&self.table) else { return Ok(false) };
        Ok(!self.run(&query).await?.0.is_empty())
    }

    /// Whether rows have escaped: the job's handler has committed them by itself, without the position.
    async fn has_escaped_rows(&self) -> Result<bool, SinkError> {
        let Some(job) = self.job() else { return Ok(false) };
        let name = text::<D::Dialect>(&format!("escaped/{}/{}", job.name, self.home().await?.spelling));
        let markers = &self.tables().await?.markers;
        Ok(!self.run(&format!("SELECT 'escaped' FROM {markers} WHERE name = {name}")).await?.0.is_empty())
    }

    /// Whether this is the first sink of a job.
    pub(crate) fn is_output(&self) -> bool {
        self.job().and_then(Job::output).is_some_and(|output| std::ptr::eq(&*output, self))
    }

    pub(crate) async fn has_rows(&self) -> Result<bool, SinkError> {
        let table = self.checked_table().await?;
        Ok(!self.run(&format!("SELECT 'row' FROM {table} LIMIT 1")).await?.0.is_empty())
    }

    /// Ends the sessions of earlier owners. That only frees their locks: the marker's compare-and-set fences them.
    pub(crate) async fn evict(&self, lock: i64) -> Result<(), SinkError> {
        // No handler has run without the control tables.
        let Some(Tables { schema, .. }) = self.existing_tables().await? else { return Ok(()) };
        for statement in self.run(&D::Dialect::evictions(lock, schema)).await?.0 {
            match self.run(&statement).await {
                Err(SinkError::Rejected(error)) => {
                    tracing::warn!(%error, "cannot end the previous owner's session; waiting for its locks")
                }
                result => drop(result?),
            }
        }
        Ok(())
    }

    /// The client's records in control tables that may have its position (`doubtful`), or else in another kind of sink.
    pub(crate) async fn other_records(
        self: Arc<Self>,
        client: ClientName,
    ) -> Result<Vec<(String, Vec<u8>)>, SinkError> {
        if let Some(schema) = &self.home().await?.doubtful
            && let Some(value) = self.marker_in(schema, client.as_str()).await?
        {
            return Marker::records_in(client.as_str(), &value);
        }
        let Some(find) = D::Dialect::other_records(client.as_str()) else { return Ok(Vec::new()) };
        let mut records = Vec::new();
        for query in self.run(&find).await?.0 {
            let mut stored = BTreeMap::new();
            for [key, value] in self.run(&query).await?.rows() {
                stored.insert(key, from_base64(&value)?);
            }
            commit_row::resolve(&mut stored)?;
            records.extend(stored);
        }
        Ok(records)
    }
}
