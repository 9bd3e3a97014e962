//! A projection that was rebuilt beside the live one continues at its own position.

use ratified::{
    job::{Command, CommandOptions},
    prelude::*,
};

use crate::bank::{Bank, Db, Payment, Server, booking, payments};

driver_tests!(run: on_postgresql Postgres, on_mariadb MySql);

async fn run<DB: Db>() {
    let server = DB::start();
    the_procedure_of_the_manual_is_exact::<DB>(&server).await;
    a_swap_without_the_position_is_noticed::<DB>(&server, 30).await;
    a_swap_without_the_position_is_noticed::<DB>(&server, 10).await;
    a_discarded_rebuild_leaves_the_live_position::<DB>(&server).await;
    if DB::IS_POSTGRES {
        a_rebuild_under_other_names_continues_under_its_job_name::<DB>(&server).await;
    }
}

fn swap<DB: Db>(live: &Bank<DB>, rebuild: &Bank<DB>) {
    let mut sql = "CREATE SCHEMA retired;".to_owned();
    for table in ["ledger", "balances", "rejects"] {
        for (from, to) in [(&live.schema, "retired"), (&rebuild.schema, &live.schema)] {
            let change = if DB::IS_POSTGRES { format!("SET SCHEMA {to}") } else { format!("RENAME {to}.{table}") };
            sql += &format!("ALTER TABLE {from}.{table} {change};");
        }
    }
    live.sql(&sql);
}

fn drop_schemas<DB: Db>(bank: &Bank<DB>, schemas: &[&str]) {
    let cascade = if DB::IS_POSTGRES { "CASCADE" } else { "" };
    bank.sql(&String::from_iter(schemas.iter().map(|schema| format!("DROP SCHEMA {schema} {cascade};"))));
}

fn move_in(text: &str) -> &str {
    &text[text.find("BEGIN;").unwrap()..text.find("COMMIT;").unwrap() + "COMMIT;".len()]
}

async fn failure<DB: Db>(bank: &Bank<DB>) -> String {
    bank.job(payments(0..40), booking(&bank.pool)).run().await.unwrap_err().to_string()
}

/// The payment 15 is rejected, so a rebuild that is behind has no marker of dead letters yet.
async fn the_procedure_of_the_manual_is_exact<DB: Db>(server: &Server) {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/connectors/sqlx.md")).unwrap();
    for (has_disk, rebuilt) in [(false, 10), (false, 30), (true, 30)] {
        let [live, rebuild] = ["live", "rebuild"].map(|name| Bank::<DB>::new(server, name));
        let job = |bank: &Bank<DB>, state: &Bank<DB>, count| {
            let input = Vec::from_iter((0..count).map(|id| Payment { id, cents: i64::from(id != 15) }));
            let job = Job::named("payments").source(MemorySource::new(input)).sink(booking(&bank.pool));
            let job = job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects"));
            if has_disk { job.state_dir(state.dir.path()) } else { job.state_in_destination() }
        };
        job(&live, &live, 20).run().await.unwrap();
        job(&rebuild, &rebuild, rebuilt).run().await.unwrap();
        swap(&live, &rebuild);
        live.sql(move_in(&manual));
        drop_schemas(&live, &["rebuild"]);
        job(&live, &rebuild, 40).run().await.unwrap();
        assert_eq!((live.totals(), live.letters()), ([39; 3], 1));
        drop_schemas(&live, &["retired", "live"]);
    }
}

async fn a_swap_without_the_position_is_noticed<DB: Db>(server: &Server, rebuilt: i64) {
    let [live, rebuild] = ["live", "rebuild"].map(|name| Bank::<DB>::new(server, name));
    live.finish(5).await;
    rebuild.finish(rebuilt).await;
    live.finish(20).await;
    swap(&live, &rebuild);
    if !DB::IS_POSTGRES {
        let error = failure(&live).await;
        assert_eq!(live.totals(), [rebuilt; 3]);
        live.sql(move_in(&error));
    }
    live.finish(40).await;
    drop_schemas(&live, &["retired"]);
    live.finish(50).await;
    drop_schemas(&live, &["rebuild", "live"]);
}

async fn a_discarded_rebuild_leaves_the_live_position<DB: Db>(server: &Server) {
    let [live, rebuild] = ["live", "rebuild"].map(|name| Bank::<DB>::new(server, name));
    live.finish(20).await;
    rebuild.finish(30).await;
    rebuild.sql("DROP TABLE ledger");
    if !DB::IS_POSTGRES {
        let error = failure(&live).await;
        live.sql(&error[error.rfind("DELETE FROM").unwrap()..=error.rfind("';").unwrap()]);
    }
    live.finish(40).await;
    // A backup of the control tables has no table beside it either.
    rebuild.sql(
        "DELETE FROM ratified_sqlx_markers; INSERT INTO ratified_sqlx_markers SELECT * FROM live.ratified_sqlx_markers",
    );
    live.finish(50).await;
    drop_schemas(&live, &["rebuild", "live"]);
}

async fn a_rebuild_under_other_names_continues_under_its_job_name<DB: Db>(server: &Server) {
    let live = Bank::<DB>::new(server, "live");
    live.finish(20).await;
    live.sql("CREATE TABLE ledger_v2 (id bigint)");
    let second = |table: &'static str, count| {
        let sink = SqlSink::each(&live.pool, table, move |db, payment: &Payment| {
            DB::exec(db, format!("INSERT INTO {table} VALUES ({})", payment.id))
        });
        Job::named("second").source(MemorySource::new(payments(0..count))).sink(sink).state_in_destination()
    };
    second("ledger_v2", 30).run().await.unwrap();
    live.sql("DROP TABLE ledger; ALTER TABLE ledger_v2 RENAME TO ledger");
    let error = failure(&live).await;
    assert!(error.contains("under that job's name") && !error.contains("`accept`"), "{error}");
    second("ledger", 40).execute(Command::Accept, CommandOptions::default().force(true)).await.unwrap();
    second("ledger", 40).run().await.unwrap();
    assert_eq!(live.totals()[1..], [40; 2]);
}
