//! Functions that a service already has work as handlers.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
    spi::CapabilitiesExt as _,
};
use ratified_sqlx::Isolation;
use sqlx::Connection as _;

use crate::bank::{Bank, Db, Payment, Sink, book, booking, payments};
use crate::drivers::{MySql, Pool};

on_every_driver!(transactions:
    a_read_after_a_lock_is_current,
    each_input_has_a_transaction,
    a_tenant_role_ends_with_the_handler,
    temporary_tables_work,
    a_bound_null_is_a_letter,
);
on_every_driver!(declarations: redrive_and_seek_follow_the_declarations, a_start_check_keeps_the_old_copy_running);
on_every_driver!(batches: a_batch_with_too_many_parameters_is_split);

/// Runs these statements, with the payment's values for `$id` and `$cents`.
fn running<DB: Db>(bank: &Bank<DB>, statements: &str) -> Sink<DB> {
    let statements = statements.to_owned();
    SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let sql = statements.replace("$id", &payment.id.to_string()).replace("$cents", &payment.cents.to_string());
        DB::exec(db, sql)
    })
    .transaction_per_input(false)
}

fn with_a_rejection() -> Vec<Payment> {
    [payments(0..3), vec![Payment { id: -1, cents: -1 }], payments(3..6)].concat()
}

async fn a_read_after_a_lock_is_current<DB: Db>(bank: Bank<DB>) {
    let shared = if DB::IS_POSTGRES { "1" } else { "0" };
    let choices = [
        (None, None, "1"),
        (None, Some(false), shared),
        (None, Some(true), "1"),
        (Some(Isolation::ReadCommitted), None, "1"),
        (Some(Isolation::RepeatableRead), None, "0"),
        (Some(Isolation::RepeatableRead), Some(true), "1"),
    ];
    for (number, (isolation, is_per_input, expected)) in choices.into_iter().enumerate() {
        let pool = bank.pool.clone();
        let sink = SqlSink::each(&bank.pool, "ledger", move |db, Payment { id, .. }: &Payment| {
            let pool = pool.clone();
            Box::pin(async move {
                DB::number(db, format!("SELECT cents FROM balances WHERE id = {id} FOR UPDATE")).await?;
                let entries = DB::number(db, format!("SELECT count(*) FROM ledger WHERE id = {id}")).await?;
                DB::exec(db, format!("UPDATE balances SET cents = {entries} WHERE id = {id}")).await?;
                // A request adds an entry between the two records.
                DB::exec(&mut pool.connection().await, "INSERT INTO ledger (id, cents) VALUES (2, 1)".to_owned())
                    .await?;
                Ok(())
            })
        });
        let sink = isolation.into_iter().fold(sink, SqlSink::isolation);
        let sink = is_per_input.into_iter().fold(sink, SqlSink::transaction_per_input);
        let job = Job::named(number).source(MemorySource::new(payments(1..3))).sink(sink);
        let summary =
            job.checkpoint_interval(std::time::Duration::from_secs(3600)).state_in_destination().run().await.unwrap();
        let balance = bank.sql("DELETE FROM ledger; SELECT cents FROM balances WHERE id = 2");
        assert_eq!((balance.as_str(), summary.notices.len()), (expected, 0), "choice {number}");
    }

    let sink = SqlSink::batch(&bank.pool, "ledger", |_, _: &[Payment]| Box::pin(async { Ok(()) }));
    let job = Job::named("batches").source(MemorySource::new(payments(1..3))).sink(sink);
    let notices = job.state_in_destination().run().await.unwrap().notices;
    assert_eq!(notices.iter().any(|notice| notice.contains("can be stale")), !DB::IS_POSTGRES, "{notices:?}");
}

/// The handler fails unless another connection sees all earlier inputs.
async fn each_input_has_a_transaction<DB: Db>(bank: Bank<DB>) {
    let sink = || {
        let pool = bank.pool.clone();
        let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
            let pool = pool.clone();
            Box::pin(async move {
                let count = "SELECT count(*) FROM ledger";
                let committed = DB::number(&mut pool.connection().await, count.to_owned()).await?;
                assert_eq!(DB::number(db, count.to_owned()).await?, committed);
                book::<DB>(db, payment).await
            })
        });
        sink.transaction_per_input(true).overwrites(false)
    };
    let [input, letters] = ["in.jsonl", "letters.jsonl"].map(|name| bank.dir.path().join(name));
    let line = |id: i64, cents: i64| format!("{}\n", serde_json::json!(Payment { id, cents }));
    fs::write(&input, String::from_iter((0..16).map(|id| line(id, i64::from(id > 1 && id != 13))))).unwrap();
    let job = || bank.job_from(JsonLinesSource::<Payment>::new(&input), sink()).checkpoint_records(1000);
    job().run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([13; 3], 3));

    let letter =
        |id| format!("{}\n", serde_json::json!({"position": format!("{id}"), "content": line(id, 1), "reason": ""}));
    fs::write(&letters, [0, 1, 13].map(letter).concat()).unwrap();
    job().execute(Command::Redrive(letters), CommandOptions::default()).await.unwrap();
    assert_eq!(bank.totals(), [16; 3]);
}

async fn a_tenant_role_ends_with_the_handler<DB: Db>(bank: Bank<DB>) {
    let schema = &bank.schema;
    bank.sql("CREATE ROLE service; CREATE ROLE tenant; GRANT INSERT ON ledger TO tenant");
    let url = if DB::IS_POSTGRES {
        bank.sql(&format!(
            "CREATE ROLE login LOGIN NOINHERIT IN ROLE service, tenant; GRANT ALL ON SCHEMA {schema} TO service, \
             tenant; GRANT ALL ON ledger_seq_seq TO tenant; GRANT ALL ON rejects TO service"
        ));
        bank.url().replace("tester", "login")
    } else {
        bank.sql(&format!(
            "CREATE USER login@'127.0.0.1'; GRANT ALL ON {schema}.* TO service; GRANT SELECT ON ledger TO \
             login@'127.0.0.1'; GRANT service TO login@'127.0.0.1'; GRANT tenant TO login@'127.0.0.1'"
        ));
        bank.url().replace("root@", "login@")
    };
    let bank = Bank { pool: Pool::of(DB::driver(&url, 2)).after_connect("SET ROLE service"), ..bank };
    let local = if DB::IS_POSTGRES { "LOCAL" } else { "" };
    for (scope, input) in [(local, payments(0..2)), ("", with_a_rejection())] {
        let sink =
            running(&bank, &format!("SET {scope} ROLE tenant; INSERT INTO ledger (id, cents) VALUES ($id, $cents)"));
        bank.job(input, sink).require_position(false).run().await.unwrap();
    }
    // From the third commit on, the role is restored in the commit's own request.
    let sink = running(&bank, "SET ROLE tenant; INSERT INTO ledger (id, cents) VALUES ($id, $cents)");
    bank.job([with_a_rejection(), payments(6..10)].concat(), sink.transaction_per_input(true)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([0, 10, 10], 1));
    for mut connection in [bank.pool.connection().await, bank.pool.connection().await] {
        DB::exec(&mut connection, "DELETE FROM rejects".to_owned()).await.unwrap();
    }
}

async fn temporary_tables_work<DB: Db>(bank: Bank<DB>) {
    let create = "CREATE TEMPORARY TABLE scratch (id int, cents int)";
    let recreate = format!("DROP TEMPORARY TABLE IF EXISTS scratch; {create}");
    let starts = if DB::IS_POSTGRES {
        [format!("{create} ON COMMIT DROP"), recreate.replacen("TEMPORARY", "", 1)]
    } else {
        [format!("{recreate} ENGINE = MEMORY"), recreate]
    };
    let work = "INSERT INTO scratch VALUES ($id, $cents); INSERT INTO ledger (id, cents) SELECT * FROM scratch";
    let mut input = Vec::new();
    for start in &starts {
        input.extend(with_a_rejection());
        bank.job(input.clone(), running(&bank, &format!("{start}; {work}"))).run().await.unwrap();
    }
    assert_eq!((bank.totals(), bank.letters()), ([0, 12, 6], 2));
    if !DB::IS_POSTGRES {
        input.extend([with_a_rejection(), with_a_rejection()].concat());
        let kept = "CREATE TEMPORARY TABLE IF NOT EXISTS kept (id int, cents int) ENGINE = MEMORY";
        let sink = running(&bank, &format!("{kept}; {}; DELETE FROM kept", work.replace("scratch", "kept")));
        bank.job(input.clone(), sink).run().await.unwrap();
        assert_eq!((bank.totals(), bank.letters()), ([0, 24, 6], 4));

        bank.sql("CREATE TABLE audit (n int) ENGINE = MyISAM");
        input.extend(payments(0..1));
        let sink = running(&bank, &format!("{}; INSERT INTO audit VALUES (1)", starts[0]));
        let error = bank.job(input, sink).run().await.unwrap_err().to_string();
        assert!(error.contains("cannot roll back") && error.contains("audit"), "{error}");
    }
}

async fn a_bound_null_is_a_letter<DB: Db>(bank: Bank<DB>) {
    bank.sql("CREATE TABLE entries (id bigint, cents bigint NOT NULL)");
    let sink = || {
        SqlSink::each(&bank.pool, "entries", |db, Payment { id, cents }: &Payment| {
            DB::prepared(db, format!("INSERT INTO entries VALUES ({id}, NULLIF({cents}, -1))"), Vec::new())
        })
    };
    bank.job(with_a_rejection(), sink().transaction_per_input(true)).run().await.unwrap();
    assert_eq!((bank.sql("SELECT count(*) FROM entries"), bank.letters()), ("6".to_owned(), 1));
}

async fn redrive_and_seek_follow_the_declarations<DB: Db>(bank: Bank<DB>) {
    let [input, letters] = ["in.jsonl", "letters.jsonl"].map(|name| bank.dir.path().join(name));
    let record = r#"{"id":1,"cents":1}"#;
    fs::write(&input, format!("{record}\n")).unwrap();
    fs::write(&letters, serde_json::json!({"position": "line 9", "content": record, "reason": ""}).to_string())
        .unwrap();
    let job = |sink| bank.job_from(JsonLinesSource::<Payment>::new(&input), sink);
    let sink = || booking(&bank.pool);
    job(sink()).run().await.unwrap();

    let redrive = || Command::Redrive(letters.clone());
    let preview = async |sink, command| {
        job(sink).execute(command, CommandOptions::default().dry_run(true)).await.unwrap().to_string()
    };
    assert!(preview(sink(), redrive()).await.contains("overwrite"));
    assert!(!preview(sink().overwrites(false), redrive()).await.contains("overwrite"));
    assert!(preview(sink(), Command::Seek(SeekTarget::Start)).await.contains("a second time"));
    assert!(!preview(sink().idempotent(true), Command::Seek(SeekTarget::Start)).await.contains("a second time"));

    let error = job(sink().overwrites(true)).execute(redrive(), CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("add --overwrite") && bank.totals()[0] == 1, "{error}");
    let error = job(sink()).execute(redrive(), CommandOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("does not declare") && error.contains("add --overwrite"), "{error}");
    assert_eq!(bank.totals()[0], 1);
    job(sink()).execute(redrive(), CommandOptions::default().overwrite(true)).await.unwrap();
    assert_eq!(bank.totals()[0], 2);

    let declared =
        ratified::direct::DirectSink::capabilities(&sink().ordered(true).declare(|all| all.target("balances")));
    assert!(declared.is_ordered && declared.targets == ["balances", "ledger"], "{declared:?}");
}

async fn a_start_check_keeps_the_old_copy_running<DB: Db>(bank: Bank<DB>) {
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(10);
    let old = tokio::spawn(bank.job_from(source, booking(&bank.pool)).run());
    sender.resume_after().await.unwrap();
    let checked = booking(&bank.pool).start_check(|db| {
        Box::pin(async { DB::exec(db, "UPDATE balances SET cents = 50; SELECT typo FROM ledger".to_owned()).await })
    });
    let error = bank.job(Vec::new(), checked).run().await.unwrap_err().to_string();
    assert!(error.contains("typo"), "{error}");
    sender.send(0, Payment { id: 0, cents: 1 }).await.unwrap();
    drop(sender);
    old.await.unwrap().unwrap();
    assert_eq!(bank.totals(), [1; 3]);
}

/// A payment has 100 parameters for each cent.
async fn a_batch_with_too_many_parameters_is_split<DB: Db>(bank: Bank<DB>) {
    bank.sql(&format!(
        "CREATE TABLE wide ({})",
        Vec::from_iter((0..100).map(|column| format!("c{column} int"))).join(", ")
    ));
    let sink = || {
        SqlSink::batch(&bank.pool, "wide", |db, batch: &[Payment]| {
            Box::pin(async move {
                DB::exec(db, format!("UPDATE balances SET cents = cents + {} WHERE id = 1", batch.len())).await?;
                let rows = batch.iter().flat_map(|payment| (0..payment.cents).map(|_| vec![payment.id; 100]));
                let wrap = |error| if DB::IS_BUILT_IN { anyhow::Error::from_boxed(error).into() } else { error };
                DB::insert(db, "INSERT INTO wide".to_owned(), rows.collect()).await.map_err(wrap)
            })
        })
    };
    let of = |cents: &[i64]| Vec::from_iter(cents.iter().map(|&cents| Payment { id: 0, cents }));
    let written = || bank.sql("SELECT (SELECT cents FROM balances WHERE id = 1), count(*) FROM wide");

    // An own loop has no retry.
    let mut own = JobSink::named("own", sink()).state_in_destination().open().await.unwrap();
    for payment in of(&[330, 330]) {
        own.write(payment).await.unwrap();
    }
    own.commit_position(&1).await.unwrap();
    own.close().await.unwrap();
    assert_eq!(written(), "2|660");

    bank.job(of(&[1, 1, 1, 656, 1, 1]), sink()).require_position(false).checkpoint_records(2).run().await.unwrap();
    assert_eq!((written(), bank.letters()), ("7|665".to_owned(), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_batch_that_fails_with_a_text_is_repeated_in_standard_ones() {
    use crate::drivers::Postgres;

    let bank = Bank::<Postgres>::new(&Postgres::start(), "large");
    let sink = SqlSink::batch(&bank.pool, "balances", |db, batch: &[Payment]| {
        Box::pin(async move {
            Postgres::exec(db, format!("UPDATE balances SET cents = cents + {} WHERE id = 1", batch.len())).await?;
            if batch.len() > 2048 { Err("cannot save".into()) } else { Ok(()) }
        })
    });
    bank.job(payments(0..5000), sink)
        .require_position(false)
        .checkpoint_records(5000)
        .batch_records(5000)
        .run()
        .await
        .unwrap();
    assert_eq!(bank.totals()[0], 5000);
}

/// InnoDB ends the whole transaction of a deadlock's victim, as this ROLLBACK does. `errors.rs` has a real deadlock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_mariadb_a_lost_nested_transaction_and_a_failover_are_retried() {
    let bank = Bank::<MySql>::new(&MySql::start(), "retried");
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let call = counted.fetch_add(1, Relaxed);
        Box::pin(async move {
            book::<MySql>(db, payment).await?;
            let mut nested = db.begin().await?;
            let signal = |number| format!("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}");
            let fault = match call {
                0 | 1 => "ROLLBACK".to_owned(),
                2 => signal(3100),
                3 => signal(9001),
                _ => "DO 0".to_owned(),
            };
            sqlx::Executor::execute(&mut *nested, sqlx::AssertSqlSafe(fault)).await?;
            if call == 0 {
                nested.rollback().await?;
            }
            Ok(())
        })
    });
    bank.job(payments(0..1), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters(), calls.load(Relaxed)), ([1; 3], 0, 5));
}
