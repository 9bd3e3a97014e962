//! Jobs whose database fails over, is listed behind a standby, or is replaced at a cutover.

use std::{fs, ops::Range, sync::Arc};

use ratified::{
    job::{Command, CommandOptions, Job, JsonLinesSource, MemorySource, SeekTarget, State},
    prelude::JobExt as _,
};
use ratified_postgres::{Database, MirrorSink, PostgresSink, cdc::CdcSource};
use ratified_servers::Postgres;
use serde::Serialize;

use crate::{
    costs::{add, low},
    site::{Place, number, until},
};

fn running_totals(inputs: Range<u64>) -> Vec<u64> {
    inputs.map(|n| n * (n + 1) / 2).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_state_returns_to_the_last_commit_that_survived_a_failover() {
    let primary = Place::new();
    let dir = tempfile::tempdir().unwrap();
    let job = |place: &Place, end| {
        let totals = Job::named("totals").source(MemorySource::new(0..end)).stateful(State::version(1), add);
        totals.sink(low(place, &place.server.url())).checkpoint_records(1).state_dir(dir.path())
    };
    job(&primary, 3).run().await.unwrap();
    let standby = Place { server: Arc::new(primary.server.standby()), name: primary.name.clone() };
    standby.server.fall_behind(&primary.server);
    job(&primary, 8).run().await.unwrap();
    standby.server.sql("SELECT pg_promote()");
    let error = job(&standby, 10).with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains("`seek --to destination`"), "{error}");
    job(&standby, 10).execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    job(&standby, 10).run().await.unwrap();
    assert_eq!(standby.visible(), running_totals(0..10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_primary_is_found_behind_a_standby_in_the_url() {
    let place = Place::new();
    let standby = place.server.standby();
    let url = standby.url_with(&place.server).replace("&target_session_attrs=read-write", "");
    let job = Job::named("load").source(MemorySource::new(0..3)).map(number).sink(low(&place, &url));
    job.state_in_destination().run().await.unwrap();
    assert_eq!(place.visible(), [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_with_and_without_a_disk_continue_in_the_target_of_a_cutover() {
    let start = |settings| Arc::new(Postgres::start_with(settings));
    let source = Place::in_server(start(&[("wal_level", "logical"), ("fsync", "off")]));
    let dir = tempfile::tempdir().unwrap();
    let target = Place { server: start(&[("fsync", "off")]), name: source.name.clone() };
    target.server.sql(&source.server.schema());
    source.server.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    let run_jobs = async |place: &Place, end| {
        let url = place.server.url();
        let totals = Job::named("totals").source(MemorySource::new(0..end)).stateful(State::version(1), add);
        totals.sink(low(place, &url)).state_in_destination().run().await.unwrap();
        let high = PostgresSink::builder(Database::new(&url).unwrap(), [place.table("high")]);
        let copy = Job::named("copy.0").source(MemorySource::new(0..end)).map(number).sink(high);
        copy.state_dir(dir.path().join("copy")).run().await.unwrap();
    };
    run_jobs(&source, 4).await;
    // As in a Kafka group, whose choice is stored under the job's name, and whose commits are under those of its
    // partitions.
    source
        .server
        .sql("UPDATE ratified.staged SET sink = left(sink, -2), parts = 'false' WHERE sink LIKE 'deletes:%.0'");

    let changes = CdcSource::new(&Database::new(&source.server.url()).unwrap(), "everything", "slot").unwrap();
    let changes = changes.until_caught_up(true);
    let mirror = MirrorSink::new(&Database::new(&target.server.url()).unwrap(), &changes);
    let job = Job::named("mirror").source(changes).sink(mirror.clone()).state_dir(dir.path().join("mirror"));
    Box::pin(job.run()).await.unwrap();
    let cutover = Box::pin(mirror.cutover(|_, _| {})).await.unwrap();
    assert!(cutover.is_ready() && cutover.jobs == ["copy.0", "totals"], "{cutover:?}");
    let choices = "SELECT split_part(sink, ':', 3), parts FROM ratified.staged WHERE sink LIKE 'deletes:%' ORDER BY 1";
    assert_eq!(target.server.sql(choices), "copy|false\ntotals|true");

    run_jobs(&target, 6).await;
    assert_eq!(target.visible(), [running_totals(0..6), Vec::from_iter(0..6)].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_whose_record_type_does_not_fit_the_table_fences_no_owner() {
    #[derive(Serialize)]
    struct Row {
        id: u64,
    }
    #[derive(Serialize)]
    struct Wider {
        id: u64,
        region: &'static str,
    }
    let server = Postgres::start_with(&[("fsync", "off")]);
    let dir = tempfile::tempdir().unwrap();
    server.sql("CREATE TABLE orders (id bigint)");
    let input = dir.path().join("in");
    let database = Database::new(&server.url()).unwrap();
    let ids = |follows| Job::named("orders").source(JsonLinesSource::<u64>::new(&input).follow(follows));
    fs::write(&input, "1\n").unwrap();
    let healthy = ids(true).map(|id| Row { id }).sink(PostgresSink::table(&database, "orders"));
    let healthy = tokio::spawn(healthy.state_in_destination().stop_on_signals(false).run());
    until(&server, "SELECT sum(id) FROM orders", "1").await;
    let wider =
        ids(false).map(|id| Wider { id, region: "north" }).pure().sink(PostgresSink::table(&database, "orders"));
    let error = wider.state_in_destination().stop_on_signals(false).run().await.unwrap_err().to_string();
    assert!(error.contains("region"), "{error}");
    std::io::Write::write_all(&mut fs::File::options().append(true).open(&input).unwrap(), b"2\n").unwrap();
    until(&server, "SELECT sum(id) FROM orders", "3").await;
    assert!(!healthy.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_copy_runs_no_step_on_committed_input() {
    #[derive(Serialize)]
    struct Row {
        id: u64,
    }
    let server = Postgres::start_with(&[("fsync", "off")]);
    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("in");
    let database = Database::new(&server.url()).unwrap();
    fs::write(&input, "1\n2\n").unwrap();
    for name in ["stateless", "stateful"] {
        server.sql(&format!("CREATE TABLE {name} (id bigint)"));
        let (notices, sent) = std::sync::mpsc::channel();
        let copy = |follows| {
            let notices = notices.clone();
            let notify = move |id| notices.send(id).map(|()| Row { id }).unwrap();
            let ids = Job::named(name).source(JsonLinesSource::<u64>::new(&input).follow(follows));
            let rows = match name {
                "stateless" => ids.map(notify),
                _ => ids.stateful(State::version(1), move |_: &mut u64, id, emit| {
                    emit.push(notify(id));
                    Ok(())
                }),
            };
            rows.sink(PostgresSink::table(&database, name)).state_in_destination().stop_on_signals(false)
        };
        let old = tokio::spawn(copy(true).run());
        until(&server, &format!("SELECT sum(id) FROM {name}"), "3").await;
        copy(false).run().await.unwrap();
        old.abort();
        assert_eq!(Vec::from_iter(sent.try_iter()), [1, 2], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cutover_creates_the_table_of_deleted_keys() {
    #[derive(Debug, Clone, Serialize)]
    struct Order {
        id: &'static str,
        version: i32,
    }
    let source = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]);
    let target = Postgres::start_with(&[("fsync", "off")]);
    for server in [&source, &target] {
        server.sql("CREATE TABLE orders (id text PRIMARY KEY, version int NOT NULL)");
    }
    source.sql("CREATE PUBLICATION shop FOR TABLE orders");
    let database = |server: &Postgres| Database::new(&server.url()).unwrap();
    let orders = [("a", 1), ("a", 9), ("a", 2), ("b", 1)].map(|(id, version)| Order { id, version });
    let load = async |server: &Postgres, count: usize| {
        let sink = PostgresSink::table(&database(server), "orders").upsert(["id"]).version_column("version");
        let job = Job::named("orders").source(MemorySource::new(orders[..count].to_vec()));
        job.sink(sink.delete_when(|order: &Order| order.version == 9).remember_deletes(true))
            .state_in_destination()
            .run()
            .await
            .unwrap();
    };
    load(&source, 2).await;

    let changes = CdcSource::new(&database(&source), "shop", "slot").unwrap().until_caught_up(true);
    let mirror = MirrorSink::new(&database(&target), &changes);
    Box::pin(Job::named("mirror").source(changes).sink(mirror.clone()).state_in_destination().run()).await.unwrap();
    let cutover = Box::pin(mirror.cutover(|_, _| {})).await.unwrap();
    assert!(cutover.is_ready(), "{cutover:?}");

    load(&target, 4).await;
    assert_eq!(target.sql("SELECT id FROM orders"), "b");
}
