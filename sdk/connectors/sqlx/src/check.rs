//! Checks a driver against a real server.

use std::time::Duration;

use futures_util::FutureExt as _;
use ratified_runtime::{BoxError, Cause};
use uuid::Uuid;

use crate::{
    Driver, HandlerFuture,
    connection::{Connection, within},
    driver::is_postgres,
    failure::Failure,
    statements::{Kind, text},
};

/// Checks a [`Driver`]: its queries, error codes, nested transactions, cancellation and a lost connection.
///
/// `nested` must run its statement in a nested transaction of the driver, and commit that. If a handler cannot begin
/// one, it only runs the statement. Give the check a small pool of its own, in a test database. It creates and drops a
/// table, and ends one of that pool's sessions.
///
/// # Errors
/// The first rule that the driver breaks.
pub async fn check_driver<D: Driver, F>(pool: &D, nested: F) -> Result<(), BoxError>
where
    F: for<'a> Fn(D::Db<'a>, &'a str) -> HandlerFuture<'a>,
{
    let check = Check { pool, table: format!("ratified_check_{}", Uuid::new_v4().simple()) };
    let named = |rule: &'static str| move |failure: Failure| Cause::new(format!("{rule}: {}", failure.cause));
    check.run("CREATE TABLE $table (id int PRIMARY KEY)").await.map_err(named("setup"))?;
    // After a failure, a leaked transaction could block the removal of the table.
    check.queries().await.map_err(named("queries"))?;
    check.cancellation().await.map_err(named("cancellation"))?;
    check.error_codes().await.map_err(named("error codes"))?;
    check.nesting(nested).await.map_err(named("nested transactions"))?;
    check.lost_connection().await.map_err(named("a lost connection"))?;
    check.run("DROP TABLE $table").await.map_err(named("cleanup"))?;
    Ok(())
}

struct Check<'a, D> {
    pool: &'a D,
    table: String,
}

fn require(holds: bool, remedy: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure::new(Kind::Permanent, remedy)) }
}

impl<D: Driver> Check<'_, D> {
    fn pick(postgres: &'static str, mysql: &'static str) -> &'static str {
        if is_postgres::<D>() { postgres } else { mysql }
    }

    fn sql(&self, sql: &str) -> String {
        sql.replace("$table", &self.table)
    }

    async fn run(&self, sql: &str) -> Result<Vec<String>, Failure> {
        let mut connection = Connection::acquire(self.pool).await?;
        let reply = connection.run(self.sql(sql)).await?;
        connection.release();
        Ok(reply.0)
    }

    /// Also returns the session's id.
    async fn begin(&self) -> Result<(Connection<D>, String), Failure> {
        let mut connection = Connection::acquire(self.pool).await?;
        connection.begin("START TRANSACTION; SAVEPOINT ratified_start").await?;
        connection.execute("RELEASE SAVEPOINT ratified_start").await?;
        let id =
            connection.run(Self::pick("SELECT pg_backend_pid()::text", "SELECT CONNECTION_ID()")).await?.0.concat();
        Ok((connection, id))
    }

    async fn queries(&self) -> Result<(), Failure> {
        require(self.pool.is_same_pool(&self.pool.clone()), "is_same_pool must be true for a clone")?;
        let query = format!("SELECT 'a', {} UNION ALL SELECT '', 'c'; SELECT 'd'", text::<D::Dialect>("é;'"));
        let values = self.run(&query).await?;
        require(values == ["a", "é;'", "", "c", "d"], "query must return all columns of all rows, in order")?;
        let (mut connection, _) = self.begin().await?;
        connection.execute(&self.sql("INSERT INTO $table VALUES (1); INSERT INTO $table VALUES (2)")).await?;
        D::commit(connection.inner()?).await.map_err(Failure::of::<D>)?;
        // The sink reads this warning to find a table that cannot roll back.
        let warnings =
            connection.run(Self::pick("SELECT '1051'", "DROP TABLE IF EXISTS ratified_absent; SHOW WARNINGS")).await?;
        require(warnings.has("1051"), "query must return the rows of SHOW WARNINGS")?;
        drop(connection);
        let rows = self.run("SELECT 'row' FROM $table").await?;
        require(rows.len() == 2, "execute must run all statements, and commit must commit them")
    }

    async fn cancellation(&self) -> Result<(), Failure> {
        let (mut connection, id) = self.begin().await?;
        connection.execute(&self.sql("INSERT INTO $table VALUES (3)")).await?;
        drop(connection.execute(Self::pick("SELECT pg_sleep(0.2)", "DO SLEEP(0.2)")).now_or_never());
        drop(connection);
        let sessions = Self::pick("pg_stat_activity WHERE pid", "information_schema.PROCESSLIST WHERE ID");
        let ended = async {
            while !self.run(&format!("SELECT 'open' FROM {sessions} = {id}")).await?.is_empty() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Ok(())
        };
        let kept = |_| require(false, "close must close the connection, and not return it to the pool");
        within(Duration::from_secs(10), ended).await.unwrap_or_else(kept)?;
        require(self.run("SELECT 'row' FROM $table WHERE id = 3").await?.is_empty(), "close must not commit")
    }

    async fn error_codes(&self) -> Result<(), Failure> {
        let conflict =
            Self::pick("DO 'BEGIN RAISE lock_not_available; END'", "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205");
        for (sql, kind) in [
            ("INSERT INTO $table VALUES (1)", Kind::Record),
            ("INSERT INTO $table VALUES (9999999999)", Kind::Record),
            ("SELECT missing FROM $table", Kind::Permanent),
            (conflict, Kind::Temporary),
        ] {
            let is_right = self.run(sql).await.is_err_and(|failure| failure.kind == kind);
            let remedy = format!("classify must return the SQLSTATE, and MySQL's number, of the error of: {sql}");
            require(is_right, &remedy)?;
        }
        Ok(())
    }

    async fn nesting(&self, nested: impl for<'a> Fn(D::Db<'a>, &'a str) -> HandlerFuture<'a>) -> Result<(), Failure> {
        let (mut connection, _) = self.begin().await?;
        let insert = self.sql("INSERT INTO $table VALUES (4)");
        nested(D::lend(connection.inner()?), &insert).await.map_err(Failure::of::<D>)?;
        let query = self.sql("SELECT 'row' FROM $table WHERE id = 4");
        let is_written = connection.run(&query).await?.has("row");
        require(is_written, "the function must run its statement on the lent connection")?;
        drop(connection);
        let is_rolled_back = self.run(&query).await?.is_empty();
        require(is_rolled_back, "one has committed the sink's transaction; begin through the driver")
    }

    async fn lost_connection(&self) -> Result<(), Failure> {
        let (mut connection, id) = self.begin().await?;
        let kill = Self::pick("SELECT pg_terminate_backend($id), pg_sleep(1)", "KILL $id").replace("$id", &id);
        // The first error is the server's, and the later ones are the driver's own.
        for sql in [kill.as_str(), "SELECT 1", "SELECT 1"] {
            let is_right = connection.execute(sql).await.is_err_and(|failure| failure.kind == Kind::Temporary);
            require(is_right, "classify must return Unavailable for a closed connection")?;
        }
        Ok(())
    }
}
