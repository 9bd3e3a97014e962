//! The promises of `docs/guides/jobs.md`.

use std::{fs, time::Duration};

use ratified::{
    job::{Command, IntoSink as _, Jobs},
    prelude::*,
    sinks::composite::Composite,
    spi::SinkContext,
};

use super::site::{Kind, LEDGER, Site, Target, assert_stops, execute};
use crate::bank::{Payment, until};

pub(super) async fn a_restart_resumes_and_a_checkpoint_has_its_size<T: Target>(site: Site<T>) {
    site.load(0..3).await;
    site.append(3..9, 1);
    let summary = site.job().checkpoint_records(2).run().await.unwrap();
    assert_eq!((summary.records_in, summary.commits, site.ids()), (6, 3, (0..9).collect()));
}

pub(super) async fn unreadable_and_rejected_inputs_are_letters<T: Target>(site: Site<T>) {
    site.append(0..2, 1);
    site.append_line("\0\n");
    site.append(2..3, -1);
    site.append(3..4, 1);
    let check = |payment: &Payment| if payment.id == 1 { Err("odd".into()) } else { Ok(payment.clone()) };
    let job =
        site.job_with(|target| Job::named("payments").source(site.source()).parse(check).sink(target.sink("ledger")));
    job.run().await.unwrap();
    assert_eq!(site.ids(), [0, 3]);
    assert_eq!(site.letters("content"), [r#"{"id":1,"cents":1}"#, "base64:AA==", r#"{"id":2,"cents":-1}"#]);
    assert!(site.letters("position")[2].ends_with("line 4") && site.letters("reason")[0].starts_with("odd"));
}

pub(super) async fn a_rejected_output_drops_its_siblings<T: Target>(site: Site<T>) {
    site.append(0..2, 1);
    let twice = |payment: Payment| [payment.clone(), Payment { cents: payment.id, ..payment }];
    let job = site
        .job_with(|target| Job::named("payments").source(site.source()).flat_map(twice).sink(target.sink("ledger")));
    job.run().await.unwrap();
    assert_eq!(site.ids(), [1, 1]);
    assert_eq!(site.letters("content"), [r#"{"id":0,"cents":1}"#]);
}

pub(super) async fn a_stateful_step_and_a_timer_lose_only_the_rejected_output<T: Target>(site: Site<T>) {
    site.append(0..1, 1);
    let emit_two = |id: i64, emit: &mut Vec<Payment>| {
        emit.extend([Payment { id, cents: -id }, Payment { id, cents: id }]);
        Ok(())
    };
    let steps = Job::named("payments").source(site.source()).stateful_with_timer(
        State::version(1).max_bytes(1000),
        move |_: &mut u8, _, emit| emit_two(77, emit),
        Duration::from_secs(3600),
        move |_, tick, emit| if tick.is_final { emit_two(88, emit) } else { Ok(()) },
    );
    site.job_with(|target| steps.sink(target.sink("ledger"))).run().await.unwrap();
    assert_eq!(site.ids(), [77, 88]);
    let letters = site.letters("content");
    assert!(letters.len() == 2 && letters.concat().contains("-77") && letters.concat().contains("-88"), "{letters:?}");
}

/// Only `PostgresSink` retries it at the end of the checkpoint. The others keep the order of the input.
pub(super) async fn a_child_before_its_parent<T: Target>(site: Site<T>) {
    site.sql(
        "DROP TABLE ledger; CREATE TABLE ledger (id bigint PRIMARY KEY, cents bigint, FOREIGN KEY (cents) REFERENCES \
         ledger (id))",
    );
    site.append(1..3, 2);
    site.append(3..4, 9);
    site.job().checkpoint_interval(Duration::from_secs(3600)).run().await.unwrap();
    let expected = if T::KIND == Kind::Table { (vec![1, 2], 1) } else { (vec![2], 2) };
    assert_eq!((site.ids(), site.letters("position").len()), expected);
}

async fn assert_stops_until_repaired<T: Target>(site: &Site<T>, cause: &str, repair: &str) {
    site.append(2..6, 1);
    assert_stops(site.job(), &[cause]).await;
    site.sql(repair);
    site.job().run().await.unwrap();
    assert_eq!((site.ids(), site.letters("position").len()), ((0..6).collect(), 0));
}

pub(super) async fn a_broken_trigger_stops_the_job<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    let trigger = "CREATE TRIGGER note AFTER INSERT ON ledger FOR EACH ROW";
    let insert = "INSERT INTO audit VALUES (1)";
    site.sql(&site.pick(
        format!(
            "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {insert}; RETURN NEW; END'; {trigger} \
             EXECUTE FUNCTION note()"
        ),
        format!("{trigger} {insert}"),
        format!("{trigger} BEGIN {insert}; END"),
    ));
    assert_stops_until_repaired(&site, "audit", "CREATE TABLE audit (n int)").await;
}

pub(super) async fn a_missing_partition_stops_the_job<T: Target>(site: Site<T>) {
    let postgres = [
        "; CREATE TABLE low PARTITION OF ledger FOR VALUES FROM (0) TO (4)",
        "CREATE TABLE high PARTITION OF ledger DEFAULT",
    ];
    let mysql = [
        "(PARTITION low VALUES LESS THAN (4))",
        "ALTER TABLE ledger ADD PARTITION (PARTITION high VALUES LESS THAN (99))",
    ];
    // SQLite has no partitions.
    let Some([first, second]) = site.pick(Some(postgres), Some(mysql), None) else { return };
    site.sql(&format!("DROP TABLE ledger; {LEDGER} PARTITION BY RANGE (id) {first}"));
    site.load(0..2).await;
    assert_stops_until_repaired(&site, "partition", second).await;
}

pub(super) async fn a_new_required_column_stops_the_job<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    site.sql("ALTER TABLE ledger ADD unit int NOT NULL DEFAULT 1");
    if T::KIND != Kind::OneTrait {
        site.sql("ALTER TABLE ledger ALTER unit DROP DEFAULT");
    }
    assert_stops_until_repaired(&site, site.pick("unit", "unit", "3 columns"), "ALTER TABLE ledger DROP unit").await;
}

pub(super) async fn the_budget_stops_the_job_until_skip<T: Target>(site: Site<T>) {
    site.append(0..2, -1);
    assert_stops(site.job(), &["records were rejected"]).await;
    assert_eq!(site.letters("position").len(), 0);
    site.load(2..3).await;
    site.append(3..30, -1);
    let job = || site.job().dead_letter_budget(DeadLetterBudget::default().min_records(20));
    assert_stops(job(), &["records were rejected", "`skip`"]).await;
    execute(job(), Command::Skip).await;
    site.load(30..31).await;
    assert_eq!((site.ids(), site.letters("position").len()), (vec![2, 30], 29));
}

pub(super) async fn several_sinks_commit_together<T: Target>(site: Site<T>) {
    site.append(0..1, 1);
    site.append(1..2, -1);
    let job = site.job_with(|target| {
        let table = target.sink("ledger").into_sink(&SinkContext::new("payments".parse().unwrap(), false)).unwrap();
        let files = FileSink::<i64>::json(site.path("out")).build().unwrap();
        let both = Composite::builder()
            .member("table", table, |payment: &Payment, rows: &mut Vec<Payment>| rows.push(payment.clone()))
            .member("files", files, |payment: &Payment, ids: &mut Vec<i64>| ids.push(payment.id));
        Job::named("payments").source(site.source()).sink(both.build().unwrap())
    });
    job.run().await.unwrap();
    let files = fs::read_dir(site.path("out")).unwrap().map(Result::unwrap);
    let published = files.filter(|file| !file.file_name().to_string_lossy().starts_with('.'));
    assert_eq!(String::from_iter(published.map(|file| fs::read_to_string(file.path()).unwrap())), "0\n");
    assert_eq!((site.ids(), site.letters("position").len()), (vec![0], 1));
}

pub(super) async fn a_failed_job_stops_the_others<T: Target>(site: Site<T>) {
    site.sql("CREATE TABLE unfit (other bigint)");
    site.append(0..3, 1);
    let failing = site.with_state(site.named("unfit", "unfit"), "unfit");
    let error = Jobs::new().add(site.stream()).add(failing).run().await.unwrap_err().to_string();
    assert!(error.to_lowercase().contains("column"), "{error}");
    site.load(3..4).await;
    assert_eq!(site.ids(), [0, 1, 2, 3]);
}

pub(super) async fn a_stream_is_prompt_and_outlives_an_outage<T: Target>(site: Site<T>) {
    site.append(0..2, 1);
    let job = site.stream();
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    until(|| site.ids().len() == 2 || running.is_finished()).await;
    if let Some(server) = &site.server {
        server.lock().unwrap().crash(|| site.append(2..4, 1));
    } else {
        // The lock outlasts the sink's busy timeout.
        let other = rusqlite::Connection::open(site.path("shop.db")).unwrap();
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        site.append(2..4, 1);
        tokio::time::sleep(Duration::from_millis(1500)).await;
    }
    until(|| site.ids().len() >= 4 || running.is_finished()).await;
    stop.stop();
    running.await.unwrap().unwrap();
    assert_eq!(site.ids(), [0, 1, 2, 3]);
}
