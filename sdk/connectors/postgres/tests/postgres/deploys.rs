//! Rolling deploys of a job that keeps its state in the database.

use std::{fs, sync::Arc, time::Duration};

use ratified::job::{
    Command, CommandOptions, DirectorySource, Job, JsonLinesSource, MemorySource, SeekTarget, StateStore, channel,
};
use ratified_postgres::{Database, PostgresSink, PostgresSinkBuilder, PostgresStateStore};
use ratified_servers::Postgres;

use crate::site::{Number, Place, number};

const LOGINS: &str = "CREATE ROLE loaders; CREATE ROLE march LOGIN IN ROLE loaders; \
     CREATE ROLE april LOGIN IN ROLE loaders; CREATE ROLE reader LOGIN; CREATE SCHEMA own AUTHORIZATION loaders";

fn place() -> Place {
    let place =
        Place::in_server(Arc::new(Postgres::start_with(&[("max_prepared_transactions", "0"), ("fsync", "off")])));
    place.server.sql(&format!(
        "{LOGINS}; GRANT USAGE ON SCHEMA {0} TO PUBLIC; GRANT INSERT ON ALL TABLES IN SCHEMA {0} TO loaders",
        place.name
    ));
    place
}

fn database(place: &Place, login: &str) -> Database {
    let address = place.server.address();
    let name = place.server.sql("SELECT current_database()");
    Database::new(&format!("postgresql://{login}@{address}/{name}")).unwrap()
}

fn sink(place: &Place, login: &str, table: &str) -> PostgresSinkBuilder<Number> {
    PostgresSink::builder(database(place, login), [place.table(table)]).schema("own")
}

async fn load(sink: PostgresSinkBuilder<Number>, count: u64) -> Result<(), String> {
    let job = Job::named("load").source(MemorySource::new(Vec::from_iter(0..count))).map(number).sink(sink);
    job.state_in_destination().stop_on_signals(false).run().await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_of_the_schemas_owner_rotate_and_any_other_needs_one_remedy() {
    let place = place();
    load(sink(&place, "march", "low"), 2).await.unwrap();
    load(sink(&place, "april", "low"), 4).await.unwrap();
    place.server.sql(&format!("GRANT INSERT ON {}.low TO reader", place.name));
    let error = load(sink(&place, "reader", "low"), 6).await.unwrap_err();
    place.server.sql(&error[error.find("GRANT").unwrap()..]);
    load(sink(&place, "reader", "low"), 6).await.unwrap();
    assert_eq!(place.visible(), Vec::from_iter(0..6));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_a_wrong_table_key_or_login_does_not_fence_the_running_one() {
    let place = place();
    let (mut sender, source) = channel::<u64, u64>(16);
    let job = Job::named("load").source(source).map(number).sink(sink(&place, "march", "low"));
    let healthy = tokio::spawn(job.state_in_destination().stop_on_signals(false).run());
    place.server.sql("GRANT USAGE ON SCHEMA own TO reader");
    let mistakes = [
        (sink(&place, "april", "missing"), "does not exist"),
        (sink(&place, "april", "high"), "has written to"),
        (sink(&place, "april", "low").upsert(["n"]), "low"),
        (sink(&place, "reader", "low"), "lacks a permission"),
    ];
    let mut deliver = async |n: u64| {
        sender.send(n, n).await.unwrap();
        while place.visible().len() as u64 <= n {
            assert!(!healthy.is_finished(), "the healthy copy has stopped");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    deliver(0).await;
    for (n, (sink, symptom)) in (1..).zip(mistakes) {
        let error = load(sink, 0).await.unwrap_err();
        assert!(error.contains(symptom), "{error}");
        deliver(n).await;
    }

    // Dead letters are staged, which needs more permissions than a direct commit.
    place
        .server
        .sql("CREATE TABLE letters (position text, content text, reason text); GRANT INSERT ON letters TO loaders");
    let letters = PostgresSink::table(&database(&place, "april"), "letters").schema("own");
    let job = Job::named("load").source(MemorySource::new(0..0)).map(number).sink(sink(&place, "april", "low"));
    let error = job.dead_letters(letters).state_in_destination().run().await.unwrap_err().to_string();
    assert!(error.contains("GRANT SELECT"), "{error}");
    deliver(5).await;
    assert_eq!(place.visible(), Vec::from_iter(0..6));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_without_the_jobs_state_are_not_loaded_again_unasked() {
    let place = place();
    let forget = || place.server.sql("DROP SCHEMA own CASCADE; CREATE SCHEMA own AUTHORIZATION loaders");
    load(sink(&place, "march", "low"), 2).await.unwrap();
    forget();
    for grant in ["INSERT", "SELECT"] {
        place.server.sql(&format!("GRANT {grant} ON {}.low TO loaders", place.name));
        let error = load(sink(&place, "march", "low"), 3).await.unwrap_err();
        assert!(error.contains("its output is not empty") && error.contains(".require_position(false)"), "{error}");
    }
    place.server.sql(&format!("DELETE FROM {}.low", place.name));
    load(sink(&place, "march", "low"), 3).await.unwrap();
    let other = Job::named("other").source(MemorySource::new(3..4)).map(number).sink(sink(&place, "march", "low"));
    other.state_in_destination().require_position(false).run().await.unwrap();
    assert_eq!(place.visible(), [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_forget_a_restore_after_which_input_files_may_be_missing() {
    let place = place();
    let inbox = tempfile::tempdir().unwrap();
    let job = |follow| {
        let source = DirectorySource::new(JsonLinesSource::<u64>::new(inbox.path()).follow(follow));
        Job::named("load").source(source).map(number).sink(sink(&place, "march", "low")).state_in_destination()
    };
    let deliver = |n: u64| fs::write(inbox.path().join(format!("{n}.jsonl")), format!("{n}\n")).unwrap();
    let tables = ["own.staged", "own.marker", "own.owner", &format!("{}.low", place.name)];
    let for_each = |sql: fn(usize, &str) -> String| {
        let statements: String = tables.iter().enumerate().map(|(index, table)| sql(index, table)).collect();
        place.server.sql(&format!("BEGIN; LOCK {}; {statements} COMMIT", tables.join(", ")))
    };
    deliver(0);
    job(false).run().await.unwrap();
    for_each(|index, table| format!("CREATE TABLE backup{index} AS TABLE {table};"));
    deliver(1);
    let running = tokio::spawn(job(true).run());
    while place.visible().len() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    fs::remove_file(inbox.path().join("1.jsonl")).unwrap();
    let restore = |index, table: &str| {
        format!("DELETE FROM {table}; INSERT INTO {table} OVERRIDING SYSTEM VALUE TABLE backup{index};")
    };
    for_each(restore);
    deliver(2);
    let error = running.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("was restored"), "{error}");
    let error = job(false).run().await.unwrap_err().to_string();
    assert!(error.contains("no longer has 1 file"), "{error}");
    deliver(1);
    job(false).execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    job(false).run().await.unwrap();
    assert_eq!(place.visible(), [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_store_keeps_any_bytes_behind_a_pooler() {
    let place = Place::new();
    let pooler = place.server.pooler("pool_mode = transaction");
    let store = PostgresStateStore::new(&Database::new(&pooler.url()).unwrap());
    assert_eq!((store.list().await.unwrap(), store.get("large").await.unwrap()), (Vec::new(), None));
    let large: Vec<u8> = (0..9_000_000_u32).map(|n| (n % 251) as u8).collect();
    for (name, bytes) in [("large", &large[..]), ("empty", &[]), ("large", &large[7..5_000_000])] {
        store.put(name, bytes.to_vec()).await.unwrap();
        assert!(store.get(name).await.unwrap().unwrap() == bytes, "{name} differs");
    }
    store.delete("large").await.unwrap();
    assert_eq!(store.list().await.unwrap(), ["empty"]);
}
