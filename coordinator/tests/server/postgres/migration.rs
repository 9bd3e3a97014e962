//! Migration between a data directory and PostgreSQL with `ratifyd move`, and restoring a backup into PostgreSQL.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use ratified_coordinator::{
    Config, Coordinator,
    spi::migration::{self, MoveError, Moved, Progress, ProgressCallback, Step},
};
use ratified_servers::postgres::JOB_ROLE;
use serde_json::json;

use super::{FILLED, Process, config, fill, path_str, ratifyd, run, start_postgres, states, url};
use crate::{
    backup::{call, take_backup, txn},
    support::{Http, Response, T1, T3},
};

fn serve_dir(dir: &Path) -> Process {
    Process::start(&mut ratifyd("", &["serve", "--set", "store=embedded", "--data-dir", path_str(dir)]))
}

/// Checks that the store has the test's transactions, and accepts a caller whose last response was `earlier`.
async fn assert_same_store(http: &Http, earlier: &Response) {
    let known = format!("{}.{}", earlier.header("ratified-store").unwrap(), earlier.header("ratified-load").unwrap());
    let request = http.request("GET", &txn(T1, "")).header("ratified-known", known);
    assert_eq!(request.send().await.unwrap().status(), 200);
    assert_eq!(states(http).await, FILLED);
}

#[tokio::test(flavor = "multi_thread")]
async fn store_migrates_in_both_directions_and_only_one_copy_is_served() {
    let postgres = start_postgres();
    let url = url(postgres.address());
    let dir = tempfile::tempdir().unwrap();
    let [first, second, other] = ["first", "second", "other"].map(|name| dir.path().join(name));
    let migrate =
        |direction, dir: &Path, code| run(&mut ratifyd(&url, &["move", direction, "--data-dir", path_str(dir)]), code);
    assert!(migrate("--to-dir", &second, 1).contains("no store exists"));
    let process = serve_dir(&first);
    fill(&process.http).await;
    let from_directory = process.http.get(&txn(T1, "")).await;
    drop(process);
    drop(serve_dir(&other));

    // Repeating a finished migration succeeds.
    migrate("--to-postgres", &first, 0);
    migrate("--to-postgres", &first, 0);
    assert!(migrate("--to-postgres", &other, 1).contains("already contains a store"));
    let retired = run(&mut ratifyd("", &["serve", "--set", "store=embedded", "--data-dir", path_str(&first)]), 1);
    assert!(retired.contains("store = \"postgres\""), "{retired}");
    let process = Process::serve(&url);
    assert_same_store(&process.http, &from_directory).await;
    let from_postgres = process.http.get(&txn(T1, "")).await;

    assert!(migrate("--to-dir", &other, 1).contains("already contains a store"));
    migrate("--to-dir", &second, 0);
    assert!(process.wait_for_failure().contains("taken over"));
    assert!(run(&mut ratifyd(&url, &["serve"]), 1).contains("moved to a data directory"));
    assert_same_store(&serve_dir(&second).http, &from_postgres).await;

    migrate("--to-postgres", &second, 0);
    assert_same_store(&Process::serve(&url).http, &from_directory).await;
}

type Migration = fn(&Config, &mut ProgressCallback<'_>) -> Result<Moved, MoveError>;

/// Interrupts a migration at each step in turn, calls `check` after each interruption, and then completes it.
fn migrate_with_interruptions(migrate: Migration, config: &Config, check: impl Fn(Step)) {
    for step in [Step::Write, Step::Compare, Step::Retire, Step::Enable] {
        let mut interrupt = |progress: Progress| {
            if progress.step == step {
                std::panic::resume_unwind(Box::new(()));
            }
        };
        catch_unwind(AssertUnwindSafe(|| migrate(config, &mut interrupt))).unwrap_err();
        check(step);
    }
    assert_eq!(migrate(config, &mut |_| {}).unwrap().records, None);
}

#[test]
fn interrupted_migration_is_safe_to_repeat() {
    let postgres = start_postgres();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&url(postgres.address()));
    // Returns the transactions' states, or `None` if a coordinator does not start with this configuration.
    let served_states = |config: Config| {
        runtime.block_on(async {
            let handle = Coordinator::start(config).await.ok()?;
            let states = states(&Http::to(&handle)).await;
            handle.shutdown().await.unwrap();
            Some(states)
        })
    };
    config.data_dir = dir.path().join("first");
    runtime.block_on(fill(&serve_dir(&config.data_dir).http));
    migrate_with_interruptions(migration::postgres::from_dir, &config, |step| {
        assert_eq!(served_states(config.clone()), None);
        assert_eq!(served_states(Config::local(&config.data_dir)).is_some(), step != Step::Enable);
    });
    config.data_dir = dir.path().join("second");
    migrate_with_interruptions(migration::postgres::to_dir, &config, |step| {
        assert_eq!(served_states(Config::local(&config.data_dir)), None);
        assert_eq!(served_states(config.clone()).is_some(), step != Step::Enable);
    });
    assert_eq!(served_states(Config::local(&config.data_dir)).unwrap(), FILLED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_through_a_pooler_is_restored_to_an_empty_schema() {
    let postgres = start_postgres();
    let pooler = postgres.pooler("pool_mode = transaction\ndefault_pool_size = 1");
    let url = pooler.url_as(JOB_ROLE);
    let process = Process::serve(&url);
    fill(&process.http).await;
    let dir = tempfile::tempdir().unwrap();
    let [backup, restored] = ["backup.rbk", "restored"].map(|name| dir.path().join(name));
    fs::write(&backup, take_backup(&process.http).await.0).unwrap();
    call(&process.http, "POST", &txn(T3, "/commit"), json!({"epoch": 1}), 200).await;

    postgres.sql("DROP TABLE ratifyd.ratifyd_owner, ratifyd.ratifyd_log");
    assert!(process.wait_for_failure().contains("no longer holds this store"));
    run(&mut ratifyd(&url, &["restore", "--from", path_str(&backup), "--data-dir", path_str(&restored)]), 0);
    run(&mut ratifyd(&url, &["move", "--to-postgres", "--data-dir", path_str(&restored)]), 0);
    let process = Process::serve(&url);
    assert_eq!(states(&process.http).await, ["COMMITTED", "PREPARED", "unknown"]);
    assert_eq!(process.http.open("c").await.rejection(), (409, "STORE_RESTORED"));
}
