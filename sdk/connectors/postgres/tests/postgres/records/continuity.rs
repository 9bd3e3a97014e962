//! Running jobs whose destination fails over or is recreated, and the commands that their errors name.

use futures_util::future::{join, join_all};
use ratified::job::{Command, CommandOptions, JobBuilder, SeekTarget};
use ratified_postgres::PostgresSource;

use super::*;

/// Each has a job and a table of that name.
const MODES: [&str; 4] = ["prepared", "ledger", "upsert", "direct"];

#[derive(Debug, Serialize)]
struct Id {
    id: i32,
}

/// Copies the shop's table `input` into the table of a mode.
fn job(
    shop: &Shop,
    url: &str,
    mode: &str,
    table: &str,
    follows: bool,
) -> JobBuilder<PostgresSource<Id>, PostgresSink<Id>> {
    let source = PostgresSource::new(shop.database(), "TABLE input", "id", |row| Ok(Id { id: row.get(0) })).unwrap();
    let sink = PostgresSink::table(&Database::new(url).unwrap(), table);
    let sink = match mode {
        "prepared" => sink.staging(Staging::Prepared),
        "ledger" => sink.staging(Staging::Ledger),
        "upsert" => sink.upsert(["id"]),
        _ => sink,
    };
    let job = Job::named(mode).source(source.follow(follows)).sink(sink).coordinator(shop.coordinator.base_url());
    job.checkpoint_interval(Duration::from_millis(100)).stop_on_signals(false).with_commands()
}

fn create_tables() -> String {
    MODES.map(|mode| format!("DROP TABLE IF EXISTS {mode}; CREATE TABLE {mode} (id int PRIMARY KEY);")).concat()
}

fn ids(server: &Postgres) -> String {
    server.sql(&format!("SELECT {}", MODES.map(|mode| format!("ARRAY(TABLE {mode} ORDER BY id)")).join(", ")))
}

async fn write(shop: &Shop, id: i32, target: &Postgres, expected: &str) {
    shop.server.sql(&format!("INSERT INTO input VALUES ({id})"));
    for _ in 0..1200 {
        if ids(target) == [expected; 4].join("|") {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the tables have {}, not {expected}", ids(target));
}

/// Runs all jobs until `change` has stopped them, and returns their errors.
async fn stopped_by(shop: &Shop, url: &str, change: impl Future<Output = ()>) -> Vec<String> {
    let jobs = join_all(MODES.map(|mode| Box::pin(job(shop, url, mode, mode, true).run())));
    let (results, ()) = tokio::time::timeout(Duration::from_secs(300), join(jobs, change)).await.unwrap();
    results.into_iter().map(|result| result.unwrap_err().to_string()).collect()
}

/// Runs the first command that each error names, and then the job.
async fn follow(shop: &Shop, url: &str, errors: &[String]) {
    for (mode, error) in MODES.into_iter().zip(errors) {
        let target = match error.split('`').nth(1) {
            Some("seek --to destination") => SeekTarget::Destination,
            Some("seek --to start") => SeekTarget::Start,
            _ => panic!("{mode}: {error}"),
        };
        let sought = job(shop, url, mode, mode, false).execute(Command::Seek(target), CommandOptions::default());
        assert!(Box::pin(sought).await.unwrap().is_applied);
        Box::pin(job(shop, url, mode, mode, false).run()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_to_a_lagging_standby_stops_a_running_job() {
    let shop = Shop::start().await;
    let mut primary = Postgres::start_with(&[("fsync", "off")]);
    shop.server.sql("CREATE TABLE input (id int)");
    primary.sql(&create_tables());
    let standby = primary.standby();
    let url = primary.url_with(&standby);
    let errors = stopped_by(&shop, &url, async {
        write(&shop, 1, &primary, "{1}").await;
        standby.fall_behind(&primary);
        write(&shop, 2, &primary, "{1,2}").await;
        primary.fail_over_to(&standby);
        shop.server.sql("INSERT INTO input VALUES (3)");
    })
    .await;
    assert_eq!(ids(&standby), ["{1}"; 4].join("|"), "{errors:?}");
    follow(&shop, &url, &errors).await;
    assert_eq!(ids(&standby), ["{1,2,3}"; 4].join("|"));
    assert_eq!(standby.sql("SELECT gid FROM pg_prepared_xacts; SELECT txn_id FROM ratified.staged WHERE id > 0"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_table_stops_a_running_job_and_a_declared_new_table_does_not() {
    let shop = Shop::start().await;
    let server = &shop.server;
    let url = shop.server.url();
    server.sql(&format!("CREATE TABLE input (id int); CREATE TABLE later (id int); {}", create_tables()));
    let errors = stopped_by(&shop, &url, async {
        write(&shop, 1, server, "{1}").await;
        server.sql(&format!("BEGIN; {} COMMIT; INSERT INTO input VALUES (2)", create_tables()));
    })
    .await;
    assert!(errors.iter().all(|error| error.contains("was dropped or recreated")), "{errors:?}");
    assert_eq!(ids(server), ["{}"; 4].join("|"));
    follow(&shop, &url, &errors).await;
    assert_eq!(ids(server), ["{1,2}"; 4].join("|"));

    server.sql("DROP TABLE prepared; INSERT INTO input VALUES (3)");
    let moved = job(&shop, &url, "prepared", "later", false).allow_new_targets(true);
    let summary = moved.run().await.unwrap().to_string();
    assert!(summary.contains("id = 2") && summary.contains("table prepared in "), "{summary}");
    assert_eq!(server.sql("TABLE later"), "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_of_the_same_name_earlier_in_the_search_path_stops_a_running_job() {
    let shop = Shop::start().await;
    let server = &shop.server;
    let url = shop.server.url();
    server.sql(&format!("CREATE TABLE input (id int); {}", create_tables()));
    let errors = stopped_by(&shop, &url, async {
        write(&shop, 1, server, "{1}").await;
        write(&shop, 2, server, "{1,2}").await;
        let hide = MODES.map(|mode| format!("CREATE TABLE tester.{mode} (id int PRIMARY KEY);")).concat();
        server.sql(&format!("BEGIN; CREATE SCHEMA tester; {hide} COMMIT; INSERT INTO input VALUES (3)"));
    })
    .await;
    assert!(errors.iter().all(|error| error.contains("in the search path")), "{errors:?}");
    assert_eq!(ids(server), ["{}"; 4].join("|"));

    server.sql("DROP SCHEMA tester CASCADE");
    for mode in MODES {
        Box::pin(job(&shop, &url, mode, mode, false).run()).await.unwrap();
    }
    assert_eq!(ids(server), ["{1,2,3}"; 4].join("|"));
}
