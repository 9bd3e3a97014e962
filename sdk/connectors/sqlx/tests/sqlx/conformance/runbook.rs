//! The stops and commands of `docs/operations/runbook.md`. Each case follows the advice of its error.

use std::fs;

use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
};

use super::site::{Kind, LEDGER, Site, Target, assert_stops, execute};
use crate::bank::until;

const TO_START: Command = Command::Seek(SeekTarget::Start);
const TO_DESTINATION: Command = Command::Seek(SeekTarget::Destination);

pub(super) async fn skip_passes_one_bad_input<T: Target>(site: Site<T>) {
    site.append(0..1, 1);
    site.append(1..2, -1);
    site.append(2..3, 1);
    let job = || {
        site.with_state(Job::named("payments").source(site.source()).sink(T::connect(&site).sink("ledger")), "state")
    };
    assert_stops(job(), &["line 2", "fix the record", "`skip`"]).await;
    job().execute(Command::Skip, CommandOptions::default().dry_run(true)).await.unwrap();
    assert_eq!(site.ids(), [0]);
    execute(job(), Command::Skip).await;
    job().run().await.unwrap();
    assert_eq!(site.ids(), [0, 2]);
}

/// Exports these columns of the letters.
fn export<T: Target>(site: &Site<T>, columns: &[&str], correct: impl Fn(String) -> String) -> Command {
    let fields = Vec::from_iter(columns.iter().map(|column| format!("'{column}', {column}"))).join(", ");
    let object = site.pick("json_build_object", "JSON_OBJECT", "json_object");
    fs::write(site.path("letters"), correct(site.letters(&format!("{object}({fields})")).join("\n"))).unwrap();
    Command::Redrive(site.path("letters"))
}

const COLUMNS: &[&str] = &["position", "content", "reason"];

pub(super) async fn redrive_delivers_each_letter_once<T: Target>(site: Site<T>) {
    site.append(0..1, -1);
    site.append(1..2, -2);
    site.load(2..3).await;
    for _ in 0..2 {
        let report = execute(site.job(), export(&site, COLUMNS, |text| text.replace(":-1}", ":1}"))).await;
        assert_eq!((site.ids(), report.undelivered), (vec![0, 2], 1), "{report}");
        assert!(!report.to_string().contains("overwrite"), "{report}");
    }
}

pub(super) async fn redrive_holds_back_the_letters_of_another_job<T: Target>(site: Site<T>) {
    // The guide's sink writes the columns that its program chooses.
    if T::KIND == Kind::OneTrait {
        return;
    }
    site.sql("CREATE TABLE other (id bigint, cents bigint CHECK (cents <> 5))");
    let jobs = || [site.job(), site.with_state(site.named("other", "other"), "other")];
    for (first, columns) in [(0, COLUMNS), (2, &["job", "position", "content", "reason"])] {
        site.append(first..first + 1, -1);
        site.append(first + 1..first + 2, 5);
        for job in jobs() {
            job.run().await.unwrap();
        }
        // With the column, the commits need not be listed any more.
        let commit = if first == 0 { "commit" } else { "forgotten" };
        let redrive =
            export(&site, columns, |text| text.replace(":-1}", ":1}").replace(":5}", ":1}").replace("commit", commit));
        for job in jobs() {
            let report = execute(job, redrive.clone()).await;
            assert!(
                report.changes.concat().contains("1 of other jobs are held back") && report.undelivered == 0,
                "{report}"
            );
        }
        assert_eq!((site.ids(), site.ids_in("other")), ((0..first + 2).collect(), (0..first + 2).collect()));
        if first == 0 {
            site.sql("DELETE FROM rejects; ALTER TABLE rejects ADD job varchar(8) NOT NULL");
        }
    }
    assert_eq!(site.letters("job"), ["payments", "other"]);

    // An existing column that cannot hold the name is left alone.
    for (id, unfit) in [(4, "varchar(7)"), (5, "int")] {
        site.sql(&format!("DELETE FROM rejects; ALTER TABLE rejects DROP job; ALTER TABLE rejects ADD job {unfit}"));
        site.append(id..id + 1, -1);
        site.job().run().await.unwrap();
        assert_eq!(site.sql("SELECT count(*) FROM rejects WHERE job IS NULL"), ["1"]);
    }
}

pub(super) async fn replay_reload_and_reset<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    let status = execute(site.job(), Command::Status).await.to_string();
    assert!(status.contains("line 2") && status.contains("ledger") && !status.contains("problem"), "{status}");
    let report = execute(site.job(), Command::Seek(SeekTarget::At("2".to_owned()))).await;
    assert!(report.to_string().contains("written a second time"), "{report}");
    site.load(0..0).await;
    assert_eq!(site.ids(), [0, 1, 1]);
    for command in [TO_START, Command::Reset] {
        site.sql("DELETE FROM ledger");
        assert_eq!(site.load(0..0).await.records_in, 0);
        execute(site.job(), command).await;
        site.load(0..0).await;
        assert_eq!(site.ids(), [0, 1]);
    }
}

pub(super) async fn a_replaced_file_needs_seek_to_next<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    fs::remove_file(site.path("in.jsonl")).unwrap();
    site.append(70..73, 25);
    assert_stops(site.job(), &["`seek --to next`"]).await;
    execute(site.job(), Command::Seek(SeekTarget::Next)).await;
    site.load(0..0).await;
    assert_eq!(site.ids(), [0, 1, 70, 71, 72]);
}

/// Runs statements for each of these tables, with `TABLE_NAME` and `NUMBER` replaced.
fn for_tables<T: Target>(site: &Site<T>, tables: &[&str], statements: &str) {
    let each = |(number, table): (usize, &&str)| {
        statements.replace("TABLE_NAME", table).replace("NUMBER", &number.to_string())
    };
    site.sql(&Vec::from_iter(tables.iter().enumerate().map(each)).join("; "));
}

pub(super) async fn a_restored_database<T: Target>(site: Site<T>) {
    let tables = [T::CONTROL_TABLES, &["ledger"]].concat();
    site.load(0..2).await;
    for_tables(&site, &tables, "CREATE TABLE backupNUMBER AS SELECT * FROM TABLE_NAME");
    site.load(2..4).await;
    for_tables(&site, &tables, "DELETE FROM TABLE_NAME; INSERT INTO TABLE_NAME SELECT * FROM backupNUMBER");
    if site.has_disk {
        assert_stops(site.job(), &["lost output", "`seek --to destination`"]).await;
        execute(site.job(), TO_DESTINATION).await;
    }
    site.load(4..5).await;
    assert_eq!(site.ids(), [0, 1, 2, 3, 4]);
}

/// The guide's sink keeps its markers for each table, so a job without a disk starts over in a new one.
fn loses_position_with_table<T: Target>(site: &Site<T>) -> bool {
    T::KIND == Kind::OneTrait && !site.has_disk
}

pub(super) async fn a_recreated_table<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    site.sql(&format!("DROP TABLE ledger; {LEDGER}"));
    if loses_position_with_table(&site) {
        site.load(2..3).await;
        return assert_eq!(site.ids(), [0, 1, 2]);
    }
    // MySQL shows a new table only from the next second on, and only while it is empty.
    if T::KIND != Kind::MySqlHandler {
        assert_stops(site.job(), &["lost output", "`seek --to start`"]).await;
    }
    execute(site.job(), TO_START).await;
    site.load(2..3).await;
    site.sql(&format!(
        "CREATE TABLE saved AS SELECT * FROM ledger; DROP TABLE ledger; {LEDGER}; INSERT INTO ledger SELECT * FROM \
         saved"
    ));
    if T::KIND != Kind::MySqlHandler {
        assert_stops(site.job(), &["lost output", "`accept`"]).await;
        execute(site.job(), Command::Accept).await;
    }
    site.load(3..4).await;
    assert_eq!(site.ids(), [0, 1, 2, 3]);
}

pub(super) async fn another_table<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    site.sql(&LEDGER.replace("ledger", "later"));
    let job = || site.named("payments", "later");
    if loses_position_with_table(&site) {
        job().run().await.unwrap();
        return assert_eq!(site.ids_in("later"), [0, 1]);
    }
    assert_stops(job(), &["a job of this name has written to", "`accept --force`"]).await;
    job().execute(Command::Accept, CommandOptions::default().force(true)).await.unwrap();
    for id in [2, 3] {
        site.append(id..id + 1, 1);
        job().run().await.unwrap();
    }
    assert_eq!((site.ids(), site.ids_in("later")), (vec![0, 1], vec![2, 3]));
}

fn lose_state<T: Target>(site: &Site<T>) {
    if site.has_disk {
        fs::remove_dir_all(site.path("state")).unwrap();
    } else {
        for_tables(
            site,
            T::CONTROL_TABLES,
            site.pick("DROP TABLE TABLE_NAME", "DROP TABLE TABLE_NAME", "DELETE FROM TABLE_NAME"),
        );
    }
}

pub(super) async fn lost_state<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    lose_state(&site);
    if site.has_disk {
        assert_stops(site.job(), &["the sink has unknown transactions", "`seek --to destination`"]).await;
        execute(site.job(), TO_DESTINATION).await;
    } else {
        assert_stops(site.job(), &["but its output is not empty"]).await;
        execute(site.job(), Command::Seek(SeekTarget::End)).await;
    }
    site.load(2..3).await;
    assert_eq!(site.ids(), [0, 1, 2]);
}

pub(super) async fn a_renamed_job<T: Target>(site: Site<T>) {
    site.load(0..2).await;
    site.append(2..3, 1);
    let renamed = || site.named("renamed", "ledger");
    if site.has_disk {
        assert_stops(renamed(), &["has already loaded this input", "`accept`"]).await;
        execute(renamed(), Command::Accept).await;
        renamed().run().await.unwrap();
    } else {
        assert_stops(renamed(), &["but its output is not empty", "restore its name"]).await;
        site.job().run().await.unwrap();
    }
    assert_eq!(site.ids(), [0, 1, 2]);
}

pub(super) async fn a_required_position<T: Target>(site: Site<T>) {
    const STOP: &[&str] = &["has no stored position", "`seek --to initial`"];
    let job = || site.job().require_position(true);
    assert_stops(job(), STOP).await;
    assert!(execute(job(), Command::Status).await.to_string().contains(STOP[0]));
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap_err();
    execute(job(), Command::Seek(SeekTarget::End)).await;
    job().run().await.unwrap();
    execute(job(), Command::Reset).await;
    site.append(0..2, 1);
    assert_stops(job(), STOP).await;
    execute(job(), Command::Seek(SeekTarget::Initial)).await;
    job().run().await.unwrap();
    assert_eq!(site.ids(), [0, 1]);

    // Without rows, nothing else would stop these.
    site.sql("DELETE FROM ledger");
    assert_stops(site.named("renamed", "ledger").require_position(true), STOP).await;
    lose_state(&site);
    assert_stops(job(), if site.has_disk { &["`seek --to destination`"] } else { STOP }).await;
    assert_eq!(site.ids(), [0; 0]);
}

pub(super) async fn a_second_copy<T: Target>(site: Site<T>) {
    site.append(0..2, 1);
    let first = site.stream();
    let stop = first.stop_handle();
    let running = tokio::spawn(first.run());
    until(|| site.ids().len() == 2 || running.is_finished()).await;
    site.job().execute(TO_START, CommandOptions::default()).await.unwrap_err();
    if site.has_disk {
        assert_stops(site.with_state(site.job(), "copy"), &["the sink has unknown transactions"]).await;
        site.append(2..3, 1);
        until(|| site.ids().len() == 3 || running.is_finished()).await;
        stop.stop();
        running.await.unwrap().unwrap();
    } else {
        site.job().run().await.unwrap();
        site.append(2..3, 1);
        assert!(running.await.unwrap().unwrap_err().is_fenced());
        site.job().run().await.unwrap();
    }
    assert_eq!(site.ids(), [0, 1, 2]);
}
