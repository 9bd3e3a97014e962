//! A job finds its position when its table's name or place changes, and never that of another tenant.

use std::sync::Arc;

use ratified::{
    job::{Command, CommandOptions, JobBuilder, SeekTarget},
    prelude::*,
};
use ratified_sqlx::dialect::{self, Dialect as _};

use crate::drivers::{Pool, Postgres};
use tokio::sync::Notify;

use crate::bank::{Bank, Db, Payment, Sink, book, booking, payments};

on_every_driver!(positions:
    any_spelling_and_default_schema,
    tenants_with_equal_names,
    a_view_in_another_schema_and_back,
    a_move_to_another_schema,
);

/// Each ten payments end with a rejected one.
fn input(tens: i64) -> Vec<Payment> {
    (0..tens)
        .flat_map(|ten| [payments(ten * 10..ten * 10 + 10), vec![Payment { id: -1, cents: -1 }]])
        .flatten()
        .collect()
}

/// A job on the bank's tables, whose connections default to another schema.
fn job_in<DB: Db>(
    bank: &Bank<DB>,
    default: &str,
    spelling: &str,
    tens: i64,
) -> JobBuilder<MemorySource<Payment>, Direct<Sink<DB>>> {
    let pool = Pool::<DB>::new(&bank.server.lock().unwrap().url(default));
    let insert = format!("INSERT INTO {}.ledger (id, cents)", bank.schema);
    let sink = SqlSink::each(&pool, spelling, move |db, payment: &Payment| {
        let insert = DB::insert(db, insert.clone(), vec![vec![payment.id, payment.cents]]);
        Box::pin(insert)
    });
    let job = Job::named("payments").source(MemorySource::new(input(tens))).sink(sink).with_commands();
    job.dead_letters(SqlSink::dead_letters(&pool, &format!("{}.rejects", bank.schema)))
}

fn assert_tens<DB: Db>(bank: &Bank<DB>, tens: i64) {
    assert_eq!((&bank.totals()[1..], bank.letters()), (&[tens * 10; 2][..], tens.try_into().unwrap()));
}

async fn any_spelling_and_default_schema<DB: Db>(other: Bank<DB>) {
    // The other schema has control tables too, of a tenant with the same job.
    other.finish(3).await;
    other.sql("CREATE SCHEMA blank");
    for has_disk in [false, true] {
        let bank = Bank::<DB>::new(&other.server, &format!("disk_{has_disk}"));
        let own = bank.schema.as_str();
        let qualified = format!("{own}.ledger");
        let quoted = if DB::IS_POSTGRES { format!("\"{own}\".LEDGER") } else { format!("`{own}`.`ledger`") };
        let runs =
            [(own, "ledger"), (own, &qualified), ("blank", &quoted), (&other.schema, &qualified), (own, "ledger")];
        for (tens, (default, spelling)) in (1..).zip(runs) {
            let job = job_in(&bank, default, spelling, tens);
            let job = if has_disk { job.state_dir(bank.dir.path()) } else { job.state_in_destination() };
            job.run().await.unwrap();
            assert_tens(&bank, tens);
        }
    }
    other.finish(4).await;
}

async fn tenants_with_equal_names<DB: Db>(first: Bank<DB>) {
    let [is_open, may_commit] = [(); 2].map(|()| Arc::new(Notify::new()));
    let signals = (is_open.clone(), may_commit.clone());
    let waiting = SqlSink::each(&first.pool, "ledger", move |db, payment: &Payment| {
        let (is_open, may_commit) = signals.clone();
        Box::pin(async move {
            is_open.notify_one();
            may_commit.notified().await;
            may_commit.notify_one();
            book::<DB>(db, payment).await
        })
    });
    first.finish(5).await;
    let running = tokio::spawn(first.job(payments(0..6), waiting).run());
    is_open.notified().await;

    let second = Bank::<DB>::new(&first.server, "second_tenant");
    second.sql("INSERT INTO ledger (id, cents) VALUES (99, 1)");
    second.job(payments(0..7), booking(&second.pool)).require_position(false).run().await.unwrap();
    may_commit.notify_one();
    assert_eq!(running.await.unwrap().unwrap().restarts, 0);
    assert_eq!((first.totals(), second.totals()), ([6; 3], [7, 8, 8]));
}

async fn a_move_to_another_schema<DB: Db>(mut bank: Bank<DB>) {
    job_in(&bank, &bank.schema, "ledger", 1).state_in_destination().run().await.unwrap();
    bank.sql("CREATE SCHEMA moved");
    for table in ["ledger", "balances", "rejects"] {
        let change = if DB::IS_POSTGRES { "SET SCHEMA moved".to_owned() } else { format!("RENAME moved.{table}") };
        bank.sql(&format!("ALTER TABLE {table} {change}"));
    }
    bank.schema = "moved".to_owned();
    let job = |tens| job_in(&bank, "moved", "ledger", tens).state_in_destination();
    if !DB::IS_POSTGRES {
        // Without an id, the table may as well be a new tenant's.
        let error = job(2).run().await.unwrap_err().to_string();
        assert!(error.contains("other control tables") && error.contains("`accept`"), "{error}");
        job(2).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    }
    for tens in [2, 3] {
        job(tens).run().await.unwrap();
        assert_tens(&bank, tens);
    }

    Bank::<DB>::new(&bank.server, "empty_tenant").finish(2).await;
    let seeded = Bank::<DB>::new(&bank.server, "seeded_tenant");
    seeded.sql("INSERT INTO ledger (id, cents) VALUES (99, 1)");
    let first = || seeded.job(payments(0..2), booking(&seeded.pool)).require_position(true);
    first().execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    assert_eq!(first().run().await.unwrap().records_in, 2);
}

async fn a_view_in_another_schema_and_back<DB: Db>(bank: Bank<DB>) {
    let own = bank.schema.as_str();
    let job = |default, table, tens| job_in(&bank, default, table, tens).state_in_destination();
    job(own, "ledger", 1).run().await.unwrap();
    bank.sql("DROP TABLE ratified_sqlx_state");
    job(own, "ledger", 2).run().await.unwrap();
    bank.sql(&format!("CREATE SCHEMA v2; CREATE VIEW v2.ledger AS SELECT * FROM {own}.ledger"));
    for (default, tens) in [("v2", 3), (own, 4)] {
        let error = job(default, "ledger", tens).run().await.unwrap_err().to_string();
        assert!(error.contains("other control tables"), "{error}");
        job(default, "ledger", tens).execute(Command::Accept, CommandOptions::default()).await.unwrap();
        job(default, "ledger", tens).run().await.unwrap();
        assert_tens(&bank, tens);
    }
    if DB::IS_POSTGRES {
        bank.sql("CREATE SCHEMA v3; ALTER TABLE ledger SET SCHEMA v3; ALTER TABLE v3.ledger RENAME TO book");
        let error = job("v3", "book", 5).run().await.unwrap_err().to_string();
        assert!(error.contains("other control tables"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_that_share_control_tables_need_their_own_job_names() {
    let server = Postgres::start();
    server.lock().unwrap().sql("public", dialect::Postgres::control_tables());
    let tenants = ["one", "two"].map(|name| Bank::<Postgres>::new(&server, name));
    let job = |tenant: &Bank<Postgres>, name: &str, count| {
        let pool = Pool::<Postgres>::new(&format!("{},public", tenant.url()));
        Job::named(name).source(MemorySource::new(payments(0..count))).sink(booking(&pool)).state_in_destination()
    };
    for count in [1, 2, 3] {
        for tenant in &tenants {
            job(tenant, &tenant.schema, count).run().await.unwrap();
            assert_eq!(tenant.totals(), [count; 3]);
        }
    }
    let markers = || tenants[0].sql("SELECT * FROM public.ratified_sqlx_markers ORDER BY name");
    let before = markers();
    let error = job(&tenants[1], "one", 9).run().await.unwrap_err().to_string();
    assert!(error.contains("give this one another name"), "{error}");
    assert_eq!(markers(), before);
}
