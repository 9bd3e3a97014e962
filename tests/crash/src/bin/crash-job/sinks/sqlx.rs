//! `SqlSink`. The output's handler takes one record and applies a transfer. The dead letters' handler takes a batch.

use deadpool_postgres::tokio_postgres::NoTls;
use ratified::{BoxError, direct::Direct};
use ratified_crash::job::{Api, OUT, Row, SqlDialect, Transfer, Workload};
use ratified_sqlx::{Driver, HandlerFuture, SqlSink, TokioPostgres};

/// The smallest pool that the sink accepts. The output and the dead letters share it.
const CONNECTIONS: u8 = 2;

#[derive(Debug)]
enum Step {
    /// The money has left one account, and has not reached the other.
    Debited,
}

trait Pool: Driver {
    /// Runs each statement before it takes the next.
    fn run<'a>(db: Self::Db<'a>, statements: Box<dyn Iterator<Item = String> + Send + 'a>) -> HandlerFuture<'a>;
}

macro_rules! pool {
    ($($pool:ty),+ => |$db:ident, $sql:ident| $execute:expr) => {
        $(impl Pool for $pool {
            fn run<'a>(
                $db: Self::Db<'a>,
                statements: Box<dyn Iterator<Item = String> + Send + 'a>,
            ) -> HandlerFuture<'a> {
                Box::pin(async move {
                    for $sql in statements {
                        $execute.await?;
                    }
                    Ok(())
                })
            }
        })+
    };
}

pool!(sqlx::PgPool, sqlx::MySqlPool => |db, sql| sqlx::Executor::execute(&mut *db, sqlx::AssertSqlSafe(sql)));
pool!(sqlx08::PgPool, sqlx08::MySqlPool => |db, sql| sqlx08::Executor::execute(&mut *db, sql.as_str()));
pool!(deadpool_postgres::Pool, TokioPostgres => |db, sql| db.batch_execute(&sql));

pub(super) async fn run(job: &Workload, url_template: &str, dialect: SqlDialect, driver: &str) -> Result<(), BoxError> {
    let url = url_template.replace("SCHEMA", job.spec.alias.as_ref().unwrap_or(&job.spec.name));
    macro_rules! on_sqlx {
        ($sqlx:ident, $db:ident) => {
            run_on(
                job,
                $sqlx::pool::PoolOptions::<$sqlx::$db>::new().max_connections(CONNECTIONS.into()).connect_lazy(&url)?,
            )
            .await
        };
    }
    match (driver, dialect) {
        ("sqlx", SqlDialect::Postgres) => on_sqlx!(sqlx, Postgres),
        ("sqlx", SqlDialect::MySql) => on_sqlx!(sqlx, MySql),
        ("sqlx08", SqlDialect::Postgres) => on_sqlx!(sqlx08, Postgres),
        ("sqlx08", SqlDialect::MySql) => on_sqlx!(sqlx08, MySql),
        ("deadpool", SqlDialect::Postgres) => {
            let manager = deadpool_postgres::Manager::new(url.parse()?, NoTls);
            run_on(job, deadpool_postgres::Pool::builder(manager).max_size(CONNECTIONS.into()).build()?).await
        }
        ("tokio-postgres", SqlDialect::Postgres) => {
            let driver = TokioPostgres::new(url.parse()?, |config| async move { config.connect(NoTls).await });
            run_on(job, driver.pool_size(CONNECTIONS.into())).await
        }
        _ => Err(format!("there is no driver {driver:?} for {dialect:?}").into()),
    }
}

async fn run_on(job: &Workload, pool: impl Pool) -> Result<(), BoxError> {
    Box::pin(job.run(async |job, part| Ok(if part == OUT { transfers(job, &pool) } else { letters(&pool) }))).await
}

/// The insert comes last, so the sink must undo both updates of a rejected row.
fn transfers<P: Pool>(job: &Workload, pool: &P) -> Direct<SqlSink<P, Row>> {
    let control = job.control.clone();
    let sink = SqlSink::each(pool, "out_rows", move |db, row: &Row| {
        let control = control.clone();
        let Transfer { from, to, amount } = Transfer::of(row);
        let debit = format!("UPDATE accounts SET balance = balance - {amount} WHERE id = {from}");
        let credit = std::iter::once_with(move || {
            control.step(OUT, Step::Debited);
            format!("UPDATE accounts SET balance = balance + {amount} WHERE id = {to}")
        });
        let insert = format!("INSERT INTO out_rows (n, value) VALUES {}", values(row));
        P::run(db, Box::new([debit].into_iter().chain(credit).chain([insert])))
    });
    let sink = sink.transaction_per_input(false);
    match job.spec.api {
        Api::Named | Api::Stateful | Api::Loop => Direct::new(sink),
        Api::Plain | Api::Engine | Api::Half | Api::HalfTakeover => sink.write_ahead(),
    }
}

fn letters<P: Pool>(pool: &P) -> Direct<SqlSink<P, Row>> {
    let sink = SqlSink::batch(pool, "letters_rows", |db, rows: &[Row]| {
        let rows: Vec<_> = rows.iter().map(values).collect();
        P::run(db, Box::new(std::iter::once(format!("INSERT INTO letters_rows (n, value) VALUES {}", rows.join(", ")))))
    });
    sink.for_dead_letters()
}

/// MySQL has no NaN. It becomes NULL, which the column does not allow.
fn values(Row { n, value }: &Row) -> String {
    if value.is_nan() { format!("({n}, NULL)") } else { format!("({n}, {value})") }
}
