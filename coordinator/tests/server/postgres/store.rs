//! The PostgreSQL implementation of `Store`: fencing, retries, durability, compaction and corruption checks.
//!
//! A coordinator claims the store when it starts. The claim is a fencing token: only the newest one may write.

use std::{sync::Barrier, thread, time::Duration};

use ratified_coordinator::spi::store::{
    Batch, Change, Claim, ErrorKind, Snapshot, Store, StoreError,
    postgres::{PostgresOptions, PostgresStore},
};
use ratified_protocol::LoadNonce;
use ratified_servers::{
    Cutter,
    cutter::Side,
    gateway::{Gateway, POSTGRES_RESPONSES, Refusal},
    postgres::JOB_ROLE,
    process::wait_for,
};
use uuid::Uuid;

use super::{config, start_postgres, url};
use crate::etcd_store::{Records, batch, load, records};

fn open(url: &str) -> PostgresStore {
    PostgresStore::new(PostgresOptions::new(&config(url)).unwrap()).unwrap()
}

fn nonce(number: u128) -> LoadNonce {
    LoadNonce::new(Uuid::from_u128(number))
}

/// Returns a snapshot's records, and checks that no key occurs twice.
fn contents(mut snapshot: Box<dyn Snapshot>) -> Records {
    let mut records = Records::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        assert_eq!(records.insert(key.to_vec(), value.to_vec()), None);
        Ok(())
    };
    snapshot.visit(&mut |_| Ok(()), &mut visit).unwrap();
    records
}

#[test]
fn the_newest_claim_finds_every_write_and_fences_the_previous_one() {
    let postgres = start_postgres();
    postgres.sql(&format!("ALTER ROLE {JOB_ROLE} SET default_transaction_isolation = serializable"));
    let url = url(postgres.address());
    let mut first = open(&url);
    let (first_claim, empty) = load(&mut first, 1);
    assert_eq!(empty, Records::new());
    first.write(first_claim, batch(1, &[("a", Some("1")), ("b\0", Some("")), ("c", Some("1"))])).unwrap();
    first.write(first_claim, batch(2, &[("c", None)])).unwrap();
    first.confirm(first_claim).unwrap();

    let mut second = open(&url);
    let (second_claim, found) = load(&mut second, 2);
    assert_eq!(found, records(&[("a", "1"), ("b\0", "")]));
    assert_eq!(first.confirm(first_claim).unwrap_err().kind(), ErrorKind::LostOwnership);
    assert_eq!(
        first.write(first_claim, batch(3, &[("a", Some("late"))])).unwrap_err().kind(),
        ErrorKind::LostOwnership
    );
    second.write(second_claim, batch(3, &[("a", Some("2"))])).unwrap();
    assert_eq!(load(&mut open(&url), 3).1, records(&[("a", "2"), ("b\0", "")]));
}

#[test]
fn a_claim_waits_for_a_write_in_progress() {
    let postgres = start_postgres();
    let url = url(postgres.address());
    let mut first = open(&url);
    let (claim, _) = load(&mut first, 1);
    // This trigger pauses every write until the table `gate` has a row.
    postgres.sql(
        "CREATE TABLE gate (is_open boolean); GRANT SELECT ON gate TO PUBLIC;
         CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS
           'BEGIN WHILE NOT EXISTS (SELECT FROM public.gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NEW; END';
         CREATE TRIGGER pause AFTER INSERT ON ratifyd.ratifyd_log FOR EACH ROW EXECUTE FUNCTION pause()",
    );
    let sessions_waiting_for =
        |event: &str| postgres.sql(&format!("SELECT 1 FROM pg_stat_activity WHERE wait_event = '{event}'"));
    let writing = thread::spawn(move || first.write(claim, batch(1, &[("a", Some("1"))])));
    wait_for("the write to pause", || (sessions_waiting_for("PgSleep") == "1").then_some(()));
    let loading = thread::spawn(move || load(&mut open(&url), 2).1);
    wait_for("the claim to wait", || {
        (loading.is_finished() || sessions_waiting_for("transactionid") == "1").then_some(())
    });
    postgres.sql("INSERT INTO gate VALUES (true)");
    writing.join().unwrap().unwrap();
    assert_eq!(loading.join().unwrap(), records(&[("a", "1")]));
}

#[test]
fn exactly_one_of_several_concurrent_first_starts_owns_the_store() {
    let postgres = start_postgres();
    postgres.sql(&format!("DROP SCHEMA ratifyd; GRANT CREATE ON DATABASE postgres TO {JOB_ROLE}"));
    let barrier = Barrier::new(4);
    let start = |number| {
        let mut store = open(&url(postgres.address()));
        barrier.wait();
        let claim = Claim { load_count: store.claim(nonce(number)).unwrap().unwrap(), nonce: nonce(number) };
        barrier.wait();
        (claim.load_count, store.confirm(claim).map_err(|error| error.kind()))
    };
    let mut results =
        thread::scope(|scope| [1, 2, 3, 4].map(|n| scope.spawn(move || start(n))).map(|handle| handle.join().unwrap()));
    results.sort_by_key(|(load_count, _)| *load_count);
    let fenced = Err(ErrorKind::LostOwnership);
    assert_eq!(results, [(1, fenced), (2, fenced), (3, fenced), (4, Ok(()))]);
}

#[test]
fn claim_or_write_whose_response_is_lost_is_applied_once() {
    let postgres = start_postgres();
    load(&mut open(&url(postgres.address())), 1);
    let cutter = Cutter::start(postgres.address());
    let mut store = open(&url(cutter.address()));
    // Runs `call`, and drops at least two responses to the statement that contains `sql_fragment`.
    let with_lost_responses = |sql_fragment: &str, call: &mut (dyn FnMut() + Send)| {
        let before = cutter.stopped();
        cutter.lose_responses(sql_fragment);
        thread::scope(|scope| {
            scope.spawn(call);
            wait_for("two lost responses", || (cutter.stopped() >= before + 2).then_some(()));
            cutter.deliver();
        });
    };
    let claim = Claim { load_count: 2, nonce: nonce(2) };
    // The first fragment matches the claim's statement, and the second matches the write's.
    with_lost_responses("SET (store_id", &mut || assert_eq!(load(&mut store, 2).0, claim));
    with_lost_responses("WITH held", &mut || store.write(claim, batch(1, &[("a", Some("1"))])).unwrap());
    cutter.cut_after(Side::Server, 1);
    store.write(claim, batch(2, &[("b", Some("2"))])).unwrap();
    assert!(cutter.has_cut());
    assert_eq!(postgres.sql("SELECT count(*) FROM ratifyd.ratifyd_log"), "2");
    assert_eq!(load(&mut open(&url(postgres.address())), 3).1, records(&[("a", "1"), ("b", "2")]));
}

#[test]
fn writes_survive_a_crash_although_the_role_commits_asynchronously() {
    let mut postgres = start_postgres();
    postgres.sql(&format!("ALTER ROLE {JOB_ROLE} SET synchronous_commit = off"));
    postgres.set("wal_writer_delay", "10s");
    postgres.crash();
    let mut store = open(&url(postgres.address()));
    let (claim, _) = load(&mut store, 1);
    postgres.crash();
    for number in 1..=3 {
        store.write(claim, batch(number, &[("a", Some(&number.to_string()))])).unwrap();
    }
    postgres.crash();
    store.confirm(claim).unwrap();
    assert_eq!(load(&mut open(&url(postgres.address())), 2).1, records(&[("a", "3")]));
}

#[test]
fn a_retried_write_waits_for_the_synchronous_standby_without_piling_up_connections() {
    let postgres = start_postgres();
    let mut options = PostgresOptions::new(&config(&url(postgres.address()))).unwrap();
    options.request_timeout = Duration::from_millis(300);
    let mut store = PostgresStore::new(options).unwrap();
    let (claim, _) = load(&mut store, 1);
    postgres.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'; SELECT pg_reload_conf()");
    // The setting takes effect some time after the reload. Probe until a commit blocks, and cancel that commit's wait.
    let probe = "BEGIN; CREATE TABLE probe (); DROP TABLE probe; COMMIT";
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    thread::scope(|scope| {
        wait_for("commits to wait for the standby", || {
            let probing = scope.spawn(|| postgres.try_sql(probe));
            let mut has_waited = false;
            while !probing.is_finished() {
                has_waited |= postgres.sql(cancel) == "t";
            }
            has_waited.then_some(())
        });
    });
    let cancelled = || postgres.log().matches("canceling wait for synchronous replication").count();
    let before = cancelled();
    let writing = thread::spawn(move || store.write(claim, batch(1, &[("a", Some("1"))])));
    wait_for("three cancelled attempts", || (writing.is_finished() || cancelled() >= before + 3).then_some(()));
    assert!(!writing.is_finished(), "the write must wait: its batch is visible but not replicated");
    postgres.sql("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()");
    writing.join().unwrap().unwrap();
}

#[test]
fn a_write_after_a_failover_to_a_lagging_standby_halts_the_store() {
    let mut primary = start_postgres();
    let standby = primary.standby();
    let url = format!("postgresql://{JOB_ROLE}@{},{}/postgres", standby.address(), primary.address());
    let mut store = open(&url);
    let (claim, _) = load(&mut store, 1);
    store.write(claim, batch(1, &[("a", Some("1"))])).unwrap();
    standby.fall_behind(&primary);
    store.write(claim, batch(2, &[("a", Some("2"))])).unwrap();
    primary.fail_over_to(&standby);
    assert!(matches!(store.write(claim, batch(3, &[("b", Some("3"))])), Err(StoreError::Restored { .. })));
    assert!(matches!(open(&url).claim(nonce(2)), Err(StoreError::Restored { .. })));
}

#[test]
fn compacted_batches_are_deleted_once_no_backup_reads_them() {
    let postgres = start_postgres();
    let url = url(postgres.address());
    let mut store = open(&url);
    let (claim, _) = load(&mut store, 1);
    // These values are large enough that a load reads the log in several pages.
    let large = |number: u8| Change { key: vec![number % 3], value: Some(vec![number; 1 << 20]) };
    for number in 1..=6 {
        store.write(claim, Batch { number: number.into(), changes: vec![large(number)], ..Batch::default() }).unwrap();
    }
    store.write(claim, batch(7, &[("\0", None)])).unwrap();
    let expected: Records = [4, 5].map(large).map(|change| (change.key, change.value.unwrap())).into();
    let mut store = open(&url);
    let (claim, found) = load(&mut store, 2);
    assert!(found == expected);

    let snapshot = store.freeze().unwrap();
    // Batch 8 completes a compaction, but the open snapshot still needs the earlier batches.
    store.write(claim, Batch { rewritten_since: Some(8), ..batch(8, &[("a", Some("1"))]) }).unwrap();
    assert!(store.status().log_bytes() < 1 << 20);
    assert_eq!(snapshot.batch(), 7);
    assert!(contents(snapshot) == expected);
    store.write(claim, batch(9, &[("b", Some("2"))])).unwrap();
    assert_eq!(postgres.sql("SELECT batch FROM ratifyd.ratifyd_log ORDER BY 1"), "8\n9");
    assert_eq!(load(&mut open(&url), 3).1, records(&[("a", "1"), ("b", "2")]));
}

#[test]
fn damaged_tables_are_rejected() {
    let postgres = start_postgres();
    let url = url(postgres.address());
    let mut store = open(&url);
    let (claim, _) = load(&mut store, 1);
    for number in 1..=3 {
        store.write(claim, batch(number, &[("a", Some("1"))])).unwrap();
    }
    for (damage, expected) in [
        ("UPDATE ratifyd.ratifyd_log SET changes = changes || 'x' WHERE batch = 3", "the checksum does not match"),
        ("DELETE FROM ratifyd.ratifyd_log WHERE batch = 2", "batch 2 in schema \"ratifyd\""),
        ("DELETE FROM ratifyd.ratifyd_log WHERE batch = 1", "batch 1 in schema \"ratifyd\""),
        ("UPDATE ratifyd.ratifyd_owner SET format = 2", "upgrade ratifyd"),
        ("DELETE FROM ratifyd.ratifyd_owner", "the row of ratifyd_owner is missing"),
    ] {
        postgres.sql(damage);
        let mut store = open(&url);
        let error =
            store.claim(LoadNonce::new(Uuid::new_v4())).and_then(|_| store.load(&mut |_, _| Ok(()))).unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }) && error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn a_write_waits_while_transactions_are_read_only() {
    let postgres = start_postgres();
    let mut store = open(&url(postgres.address()));
    let (claim, _) = load(&mut store, 1);
    postgres.sql(&format!(
        "ALTER ROLE {JOB_ROLE} SET default_transaction_read_only = on; \
         SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = '{JOB_ROLE}'"
    ));
    let status = store.status();
    thread::scope(|scope| {
        scope.spawn(|| store.write(claim, batch(1, &[("a", Some("1"))])).unwrap());
        wait_for("the store to find the server read-only", || {
            status.outage().filter(|problem| problem.contains("does not allow writes"))
        });
        postgres.sql(&format!("ALTER ROLE {JOB_ROLE} RESET default_transaction_read_only"));
    });
    assert_eq!(load(&mut open(&url(postgres.address())), 2).1, records(&[("a", "1")]));
}

#[test]
fn each_response_has_its_class_at_the_login_and_in_a_statement() {
    // The columns are those of `POSTGRES_RESPONSES`.
    let own_responses = [
        ("PostgreSQL", "57P01", "terminating connection due to administrator command", true),
        ("PostgreSQL", "57P03", "the database system is starting up", true),
        ("PostgreSQL", "53300", "sorry, too many clients already", true),
        ("PostgreSQL", "28P01", "a message in another language", false),
        ("PostgreSQL", "3D000", "database \"shop\" does not exist", false),
    ];
    let postgres = start_postgres();
    let gateway = Gateway::start(postgres.address());
    let mut options = PostgresOptions::new(&config(&format!("{}?sslmode=disable", url(gateway.address())))).unwrap();
    options.retry_timeout = Duration::ZERO;
    let new_store = || PostgresStore::new(options.clone()).unwrap();
    for &(provider, code, message, is_temporary) in POSTGRES_RESPONSES.iter().chain(&own_responses) {
        let mut connected = new_store();
        connected.claim(nonce(1)).unwrap();
        gateway.refuse(Some(Refusal::Postgres(code, message)));
        // Only an error that was retried leaves the result unknown.
        let expected = if is_temporary { ErrorKind::Indeterminate } else { ErrorKind::Rejected };
        for mut store in [connected, new_store()] {
            let error = store.claim(nonce(2)).unwrap_err();
            assert_eq!(error.kind(), expected, "{provider}: {error}");
        }
        gateway.refuse(None);
    }

    gateway.report_parameter("crdb_version");
    let error = new_store().claim(nonce(3)).unwrap_err();
    assert!(error.kind() == ErrorKind::Rejected && error.to_string().contains("CockroachDB"), "{error}");
}
