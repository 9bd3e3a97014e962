//! Dead letters are part of the output's transaction if both sinks have one `Database`.

use ratified::job::{Command, CommandOptions, JsonLinesSource, channel};
use serde_json::{Value, json};

use super::*;
use crate::site::until;

const DEFAULT_SERVER: [(&str, &str); 2] = [("fsync", "off"), ("max_prepared_transactions", "0")];
const TABLE: &str = "CREATE TABLE t (id int)";
/// The commits that the dead-letter sink has made itself.
const STAGED: &str = "SELECT count(*) FROM ratified.marker WHERE sink = 'dead-letters' AND client = ";

fn staged_commits(shop: &Shop) -> String {
    shop.server.sql(&format!("{STAGED}'shop-{}'", shop.round))
}

fn row(id: i64) -> Result<Value, ratified::BoxError> {
    if id < 0 { Err(Cause::invalid_record("a\tnegative\\ id").into()) } else { Ok(json!({ "id": id })) }
}

fn job(shop: &Shop, database: &Database) -> JobBuilder<MemorySource<i64>, PostgresSink<Value>> {
    let job = Job::named(format!("shop-{}", shop.round)).source(MemorySource::new([1, -2, 3, -4])).try_map(row);
    job.sink(PostgresSink::table(database, "t")).checkpoint_records(2).stop_on_signals(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_join_the_output_only_on_the_same_database_value() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    let database = shop.database();
    for (of_letters, staged) in [(database.clone(), "0"), (shop.database(), "2")] {
        shop.create(TABLE);
        job(&shop, &database).dead_letters(PostgresSink::table(&of_letters, "letters")).run().await.unwrap();
        assert_eq!(
            shop.server.sql("SELECT content FROM letters WHERE strpos(reason, 'negative') > 0 ORDER BY n"),
            "-2\n-4"
        );
        assert_eq!((shop.rows(), staged_commits(&shop)), ("(1) (3)".to_owned(), staged.to_owned()));

        shop.create(TABLE);
        let letters = PostgresSink::table(&of_letters, "letters");
        job(&shop, &database)
            .dead_letters_with(letters, |letter| json!({ "content": letter.content }))
            .run()
            .await
            .unwrap();
        assert_eq!(shop.server.sql("SELECT content, reason FROM letters ORDER BY n"), "-2|\n-4|");
        assert_eq!(staged_commits(&shop), staged);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_that_is_rejected_or_dropped_keeps_the_output_back() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    let database = shop.database();
    let check = "ALTER TABLE letters ADD CONSTRAINT no_four CHECK (content <> '-4')".to_owned();
    let dropping = trigger("letters", "IF NEW.content = '-4' THEN RETURN NULL; END IF");
    for (obstacle, cause, removal) in [
        (check, "no_four", "ALTER TABLE letters DROP CONSTRAINT no_four"),
        (dropping, "trigger", "DROP TRIGGER t ON letters"),
    ] {
        shop.create(&format!("{TABLE}; {obstacle}"));
        let run = || job(&shop, &database).dead_letters(PostgresSink::table(&database, "letters")).run();
        assert_fails(run().await, cause);
        assert_eq!(shop.rows(), "(1)");
        shop.server.sql(removal);
        run().await.unwrap();
        assert_eq!((shop.rows(), staged_commits(&shop)), ("(1) (3)".to_owned(), "0".to_owned()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skip_is_advised_only_for_a_letter_that_it_can_shorten() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    let database = shop.database();
    let long = "x".repeat(2000);
    for of_letters in [database.clone(), shop.database()] {
        for (bad, can_skip) in [("bad", false), (long.as_str(), true)] {
            shop.create(&format!(
                "{TABLE}; ALTER TABLE letters ADD CONSTRAINT picky CHECK (content <> 'bad' AND length(content) < 999)"
            ));
            let path = shop.dir.path().join(format!("{}.jsonl", shop.round));
            std::fs::write(&path, format!("{{\"id\":1}}\n{bad}\n{{\"id\":3}}\n")).unwrap();
            let job = || {
                let job = Job::named(format!("shop-{}", shop.round)).source(JsonLinesSource::<Value>::new(&path));
                let job = job.sink(PostgresSink::table(&database, "t")).stop_on_signals(false);
                job.dead_letters(PostgresSink::table(&of_letters, "letters")).with_commands()
            };
            let error = job().run().await.unwrap_err().to_string();
            let cause = format!("the dead-letter sink rejected the letter of {} line 2", path.display());
            assert!(error.contains(&cause) && error.contains("picky"), "{error}");
            assert_eq!(error.contains("skip"), can_skip, "{error}");
            if can_skip {
                job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
            } else {
                shop.server.sql("ALTER TABLE letters DROP CONSTRAINT picky");
            }
            job().run().await.unwrap();
            assert_eq!((&*shop.rows(), &*shop.server.sql("SELECT count(*) FROM letters")), ("(1) (3)", "1"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_job_follows_a_new_table_of_letters() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    shop.create(TABLE);
    let database = shop.database();
    let (mut sender, source) = channel::<i64, u64>(16);
    let job = Job::named("feed").source(source).try_map(row).sink(PostgresSink::table(&database, "t"));
    let running =
        tokio::spawn(job.dead_letters(PostgresSink::table(&database, "letters")).stop_on_signals(false).run());
    sender.send(1, 1).await.unwrap();
    until(&shop.server, "SELECT count(*) FROM t", "1").await;
    shop.server.sql("DROP TABLE letters; CREATE TABLE letters (position text, content int, reason text)");
    sender.send(2, -2).await.unwrap();
    drop(sender);
    assert_eq!(running.await.unwrap().unwrap().restarts, 0);
    assert_eq!(shop.server.sql("SELECT content FROM letters"), "-2");
}
