//! The generated migrations through a filter, and into a change log.

use ratified::{
    postgres::cdc::{Change, Operation, Value},
    prelude::*,
};

use super::*;

/// The row changes that the server decodes for a second slot, as the transaction and the operation.
const DECODED: &str = "SELECT concat(xid, translate(chr(get_byte(data, 0)), 'IUD', 'cud')) \
    FROM pg_logical_slot_get_binary_changes('reference', NULL, NULL, 'proto_version', '1', 'publication_names', 'pub') \
    WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D')";

/// On PostgreSQL 15, and with an empty target.
async fn start(name: &str, seed: u64, kept: &'static str) -> Run {
    tally::seed(name, seed);
    println!("seed {seed}");
    let mut run = Run::start(seed * 6).await;
    run.kept = kept;
    run.write(FIRST_ROWS).await;
    run
}

fn source(run: &Run) -> CdcSource {
    CdcSource::new(&Database::new(&run.arguments[0]).unwrap(), "pub", "job").unwrap().until_caught_up(true)
}

fn is_kept(change: &Change) -> bool {
    let id = change.after().or(change.before()).and_then(|row| row.get("id"));
    change.operation() == Operation::Truncate || matches!(id, Some(Value::Text(id)) if id.ends_with('4'))
}

async fn mirror(run: &mut Run) {
    for _ in 0..8 {
        let changes = source(run);
        let sink = MirrorSink::new(&Database::new(&run.arguments[1]).unwrap(), &changes);
        let job = Job::named("job").source(changes).filter(is_kept).sink(sink.follow_schema(true).follow_drops(true));
        let Err(error) = Box::pin(job.state_dir(run.dir.path().join("state")).stop_on_signals(false).run()).await
        else {
            return assert_eq!(run.read().await, Some(run.states.len() - 1));
        };
        fs::write(run.dir.path().join("log"), format!("error: {error}")).unwrap();
        run.follow_error();
    }
    panic!("the mirror does not catch up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_mirror_behind_a_filter_follows_every_migration() {
    for seed in seeds().step_by(2) {
        let mut run = start("filtered migrations", seed, "id % 10 = 4").await;
        for step in 0..steps() {
            if step == 0 || run.random.random_bool(0.4) {
                mirror(&mut run).await;
            }
            run.migrate(DDL).await;
        }
        mirror(&mut run).await;
    }
}

async fn log(run: &Run) {
    let changes = source(run).copy_tables(true).allow_schema_changes(true).allow_removed_tables(true);
    let job = Job::named("job").source(changes).sink(FileSink::json(run.dir.path().join("out")));
    Box::pin(job.state_dir(run.dir.path().join("state")).stop_on_signals(false).run()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_log_has_every_committed_change_once_and_in_order() {
    // The server cannot decode the time without a publication.
    let templates = Vec::from_iter(DDL.iter().copied().filter(|sql| !sql.starts_with("DROP PUBLICATION")));
    for seed in seeds().step_by(2) {
        let mut run = start("logged migrations", seed, "true").await;
        log(&run).await;
        run.server.sql("SELECT FROM pg_create_logical_replication_slot('reference', 'pgoutput')");
        for step in 1..=steps() {
            run.migrate(&templates).await;
            if step == steps() || run.random.random_bool(0.4) {
                log(&run).await;
            }
        }
        let files = ratified_servers::program::run("sh", run.dir.path(), &["-c", "cat out/*.jsonl"]);
        let lines = String::from_utf8(files.stdout).unwrap();
        let field = |line: &str, name: &str| {
            let (_, rest) = line.rsplit_once(&format!("\"{name}\":")).unwrap();
            rest.split([',', '}']).next().unwrap().replace('"', "")
        };
        let changes = lines.lines().map(|line| field(line, "txId") + &field(line, "op"));
        let logged = Vec::from_iter(changes.filter(|change| !change.ends_with(['r', 't'])));
        assert_eq!(logged, rows(&run.source, DECODED).await.unwrap().concat());
        let place = |line| ["lsn", "index"].map(|name| field(line, name).parse::<u64>().unwrap());
        assert!(logged.len() > 10 && lines.lines().map(place).is_sorted_by(|one, next| one < next));
    }
}
