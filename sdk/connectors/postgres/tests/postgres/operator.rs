//! Plays an operator who meets one incident after another, and runs the first printed remedy literally. Also plays a
//! developer, who deletes, edits and renames at will.
//!
//! `OPERATOR_SEED` repeats a run.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, JobSource, SeekTarget},
    prelude::*,
};
use ratified_postgres::{Database, PostgresSink};
use ratified_servers::{Postgres, tally};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    note: String,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Input {
    /// One file that grows.
    Log,
    /// One file that each delivery replaces.
    Daily,
    /// A directory from which some loaded files are archived.
    Inbox,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Incident {
    Restore,
    /// The destination is recreated without rows.
    Recreate,
    /// It is recreated with all its rows.
    Rebuild,
    LostState,
    LostStateAndRebuild,
    /// Another host with a copy of the state loads the next delivery.
    SecondCopy,
    BadRecord,
    EditedFile,
}

const INCIDENTS: [Incident; 8] = {
    use Incident::*;
    [Restore, Recreate, Rebuild, LostState, LostStateAndRebuild, SecondCopy, BadRecord, EditedFile]
};
const LOSSES: [&str; 3] = ["no longer has", "not written again", "is not read again"];

struct Site<'a> {
    dir: TempDir,
    name: String,
    input: Input,
    /// Without it, the output is a directory.
    server: Option<&'a Postgres>,
    random: StdRng,
    delivered: i64,
    /// The ids that the source can still return.
    available: BTreeSet<i64>,
    /// The ids that the output must have.
    expected: BTreeSet<i64>,
    /// The record on which the transform fails. Afterwards it filters that record.
    poison: i64,
    is_poison_known: bool,
    history: Vec<String>,
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn start<J: JobSource, S: TwoPhaseSink>(
    job: JobBuilder<J, S>,
    command: Option<Command>,
) -> BoxFuture<'static, Result<String, String>> {
    let job = job.stop_on_signals(false).with_commands();
    Box::pin(async move {
        let result = match command {
            Some(command) => job.execute(command, CommandOptions::default()).await.map(|report| report.to_string()),
            None => job.run().await.map(|summary| summary.to_string()),
        };
        result.map_err(|error| error.to_string())
    })
}

impl Site<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn job(&mut self, state: &str, command: Option<Command>) -> Result<String, String> {
        let poison = self.poison;
        let is_known = self.is_poison_known;
        let check = move |order: Order| match order.id == poison {
            true if !is_known => Err("poison".into()),
            is_poison => Ok((!is_poison).then_some(order)),
        };
        macro_rules! from {
            ($source:expr) => {{
                let steps = Job::named(&self.name).source($source).try_flat_map(check);
                match self.server.map(|server| Database::new(&server.url()).unwrap()) {
                    Some(database) => from!(steps, PostgresSink::table(&database, "orders")),
                    None => from!(steps, FileSink::json(self.path("out"))),
                }
            }};
            ($steps:expr, $sink:expr) => {
                start(
                    $steps.sink($sink).dead_letters(FileSink::json(self.path("rejects"))).state_dir(self.path(state)),
                    command.clone(),
                )
            };
        }
        let running = match self.input {
            Input::Inbox => from!(DirectorySource::new(CsvSource::<Order>::new(self.path("inbox")))),
            _ => from!(CsvSource::<Order>::new(self.path("orders.csv"))),
        };
        let result = running.await;
        self.history.push(format!("  {command:?}: {result:?}"));
        result
    }

    fn deliver(&mut self) {
        let ids = self.delivered + 1..=self.delivered + self.random.random_range(6..20);
        let name =
            if self.input == Input::Inbox { format!("inbox/{:04}.csv", ids.start()) } else { "orders.csv".to_owned() };
        let mut text: String = ids.clone().map(|id| format!("{id},new\n")).collect();
        if self.input != Input::Log || self.delivered == 0 {
            text.insert_str(0, "id,note\n");
            let _ = fs::remove_file(self.path(&name));
        }
        let mut file = fs::File::options().create(true).append(true).open(self.path(&name)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(600)).unwrap();
        if self.input == Input::Daily {
            self.available.clear();
        }
        self.delivered = *ids.end();
        self.available.extend(ids.clone());
        self.expected.extend(ids);
    }

    fn archive_some(&mut self) {
        let mut files = Vec::from_iter(fs::read_dir(self.path("inbox")).unwrap().map(|file| file.unwrap().path()));
        files.sort();
        for file in files.iter().filter(|_| self.random.random_bool(0.4)) {
            for line in fs::read_to_string(file).unwrap().lines().skip(1) {
                self.available.remove(&line.split(',').next().unwrap().parse().unwrap());
            }
            fs::remove_file(file).unwrap();
        }
    }

    fn output_files(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(self.path("out")).into_iter().flatten().map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|extension| extension == "jsonl")).collect()
    }

    fn rows(&self) -> Vec<i64> {
        let mut ids: Vec<i64> = match self.server {
            Some(server) => server.sql("SELECT id FROM orders").lines().map(|id| id.parse().unwrap()).collect(),
            None => {
                let text: String = self.output_files().iter().map(|file| fs::read_to_string(file).unwrap()).collect();
                text.lines().map(|line| serde_json::from_str::<Order>(line).unwrap().id).collect()
            }
        };
        ids.sort_unstable();
        ids
    }

    /// Runs a statement for the table and each control table, or changes the directory.
    fn change(&self, statement: &str, in_directory: impl FnOnce(&Self)) {
        let Some(server) = self.server else { return in_directory(self) };
        let tables = server
            .sql("SELECT schemaname || '.' || tablename FROM pg_tables WHERE schemaname IN ('ratified', 'public')");
        let of_table =
            |table: &str| statement.replace("$table", table).replace("$backup", &format!("backup.\"{table}\""));
        server.sql(&if statement.contains("$table") {
            tables.lines().map(of_table).collect()
        } else {
            statement.to_owned()
        });
    }

    fn empty_output(&self) {
        self.change("TRUNCATE orders", |site| {
            site.output_files().iter().for_each(|file| fs::remove_file(file).unwrap())
        });
    }

    fn recreate_output(&self) {
        self.change("DROP TABLE orders; CREATE TABLE orders (id bigint, note text)", |site| {
            fs::remove_dir_all(site.path("out")).unwrap()
        });
    }

    /// Prepares the first remedy of a text, and returns its command.
    fn follow(&self, advice: &str) -> Option<Command> {
        let mut parts = advice.split('`');
        if parts.next()?.ends_with("empty the destination and use ") {
            self.empty_output();
        }
        Some(match parts.next()? {
            "seek --to destination" => Command::Seek(SeekTarget::Destination),
            "seek --to start" => Command::Seek(SeekTarget::Start),
            "seek --to next" => Command::Seek(SeekTarget::Next),
            "seek --to end" => Command::Seek(SeekTarget::End),
            "accept" => Command::Accept,
            "skip" => Command::Skip,
            "reset" => Command::Reset,
            _ => return None,
        })
    }

    fn edit_input(&self, row: i64) {
        let path = self.path("orders.csv");
        let edited = fs::read_to_string(&path).unwrap().replace(&format!("\n{row},new"), &format!("\n{row},corrected"));
        fs::write(path, edited).unwrap();
    }

    /// Runs the job, and the first remedy of each error. Returns all that was printed.
    async fn operate(&mut self, state: &str) -> String {
        let mut printed = String::new();
        let mut command = None;
        for _ in 0..=2 {
            let mut result = self.job(state, command.clone()).await;
            if let Some(report) = result.as_ref().ok().filter(|_| command.is_some()) {
                printed += report;
                result = self.job(state, None).await;
            }
            let Err(error) = result else { return printed };
            command = self.follow(&error);
            if command.is_none() {
                break;
            }
            printed += &error;
        }
        panic!("the job does not run after two commands\n{}", self.history.join("\n"));
    }

    async fn load(&mut self, state: &str) {
        self.deliver();
        self.operate(state).await;
        if self.input == Input::Inbox {
            self.archive_some();
        }
    }

    async fn cause(&mut self, incident: Incident) {
        let out = self.path("out");
        let backup = self.path("backup");
        match incident {
            Incident::Restore => {
                self.change("CREATE TABLE $backup AS TABLE $table;", |_| copy(&out, &backup));
                self.load("state").await;
                self.load("state").await;
                self.change("DELETE FROM $table; INSERT INTO $table OVERRIDING SYSTEM VALUE TABLE $backup;", |_| {
                    copy(&backup, &out)
                });
            }
            Incident::Recreate => self.recreate_output(),
            Incident::Rebuild => {
                self.change("CREATE TABLE t AS TABLE orders; DROP TABLE orders; ALTER TABLE t RENAME TO orders", |_| {
                    fs::remove_dir_all(out.join(".claims")).unwrap();
                })
            }
            Incident::LostState => fs::remove_dir_all(self.path("state")).unwrap(),
            // A directory's hidden files have the only other record of the position.
            Incident::LostStateAndRebuild if self.server.is_none() => {}
            Incident::LostStateAndRebuild => {
                Box::pin(self.cause(Incident::LostState)).await;
                Box::pin(self.cause(Incident::Rebuild)).await;
            }
            Incident::SecondCopy => {
                copy(&self.path("state"), &self.path("second"));
                self.load("second").await;
            }
            Incident::BadRecord => {
                self.poison = self.delivered + 3;
                self.is_poison_known = false;
            }
            Incident::EditedFile if self.input == Input::Inbox => {}
            Incident::EditedFile => {
                self.edit_input(self.delivered - 1);
                self.operate("state").await;
            }
        }
    }

    async fn survive(&mut self, incident: Incident) {
        self.history.push(format!("{incident:?}"));
        self.cause(incident).await;
        let kept = BTreeSet::from_iter(self.rows());
        self.deliver();
        let printed = self.operate("state").await;
        self.is_poison_known = true;
        self.expected.remove(&self.poison);
        let rows = self.rows();
        let history = self.history.join("\n");
        let found = BTreeSet::from_iter(rows.iter().copied());
        let missing = &self.expected - &found;
        assert_eq!(rows.len(), found.len(), "duplicates\n{history}");
        assert!(
            found.is_superset(&kept) && !found.contains(&self.poison) && found.contains(&self.delivered),
            "{found:?}\n{history}"
        );
        if !missing.is_empty() {
            let is_admitted = printed.contains("No command") && LOSSES.iter().any(|loss| printed.contains(loss));
            let is_unavoidable = missing.is_disjoint(&self.available) || printed.contains("not written again");
            assert!(is_admitted && is_unavoidable, "{missing:?} is missing\n{history}");
            assert!(matches!(incident, Incident::Restore | Incident::Recreate), "{missing:?} is missing\n{history}");
        }
        self.expected = found;
    }
}

fn seed() -> u64 {
    let seed = std::env::var("OPERATOR_SEED").map_or(1, |seed| seed.parse().unwrap());
    tally::seed("operator", seed);
    seed
}

fn fresh_site(server: Option<&Postgres>, input: Input, seed: u64) -> Site<'_> {
    let site = Site {
        dir: tempfile::tempdir().unwrap(),
        name: "orders".to_owned(),
        input,
        server,
        random: StdRng::seed_from_u64(seed),
        delivered: 0,
        available: BTreeSet::new(),
        expected: BTreeSet::new(),
        poison: 0,
        is_poison_known: true,
        history: vec![format!("{input:?}")],
    };
    fs::create_dir(site.path("inbox")).unwrap();
    let fresh = "DROP SCHEMA IF EXISTS ratified, backup CASCADE; DROP TABLE IF EXISTS orders; CREATE SCHEMA backup; \
         CREATE TABLE orders (id bigint, note text)";
    site.change(fresh, |_| {});
    site
}

async fn play(server: Option<&Postgres>) {
    let seed = seed();
    for (input, offset) in [Input::Log, Input::Daily, Input::Inbox].into_iter().zip(0..) {
        let mut site = fresh_site(server, input, 3 * seed + offset);
        site.load("state").await;
        let mut incidents = INCIDENTS;
        incidents.shuffle(&mut site.random);
        for incident in incidents {
            site.survive(incident).await;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Edit {
    EmptyOutput,
    RecreateOutput,
    DeleteLetters,
    DeleteState,
    CorrectSample,
    Rename,
}

/// Every combination of deletions, alone and with one of the other edits.
fn developer_edits() -> Vec<Vec<Edit>> {
    use Edit::*;
    let choices: [&[Edit]; 4] =
        [&[EmptyOutput, RecreateOutput], &[DeleteLetters], &[DeleteState], &[CorrectSample, Rename]];
    let mut all = choices.into_iter().fold(vec![Vec::new()], |all, choice| {
        let longer = all.iter().flat_map(|edits| choice.iter().map(|edit| [edits.as_slice(), &[*edit]].concat()));
        all.iter().cloned().chain(longer).collect()
    });
    // Beside real output, a new name without state is another job, and an edit without state is two separate stops.
    all.retain(|edits| match edits.as_slice() {
        [EmptyOutput | RecreateOutput, ..] => true,
        [.., DeleteState, CorrectSample | Rename] => false,
        _ => true,
    });
    all
}

impl Site<'_> {
    async fn develop(&mut self, edits: &[Edit]) {
        self.history.push(format!("{edits:?}"));
        for edit in edits {
            match edit {
                Edit::EmptyOutput => self.empty_output(),
                Edit::RecreateOutput => self.recreate_output(),
                Edit::DeleteLetters => fs::remove_dir_all(self.path("rejects")).unwrap(),
                Edit::DeleteState => fs::remove_dir_all(self.path("state")).unwrap(),
                Edit::CorrectSample => self.edit_input(self.expected.len() as i64 / 2),
                Edit::Rename => self.name.push('2'),
            }
        }
        let is_empty = self.rows().is_empty();
        let (Ok(printed) | Err(printed)) = self.job("state", None).await;
        // The developer knows that no consumer has taken the output.
        let reload = printed.lines().find(|line| line.contains("you emptied the destination"));
        if let Some(command) = self.follow(reload.filter(|_| is_empty).unwrap_or(&printed)) {
            let starts_over = edits.contains(&Edit::RecreateOutput) && edits.contains(&Edit::DeleteState);
            assert!(!starts_over, "{}", self.history.join("\n"));
            let _ = self.job("state", Some(command)).await;
        }
        let is_running = self.job("state", None).await.is_ok();
        assert!(
            is_running && self.rows() == Vec::from_iter(self.expected.clone()),
            "{:?}\n{}",
            self.rows(),
            self.history.join("\n")
        );
    }
}

async fn play_developer(server: Option<&Postgres>, rounds: usize) {
    let seed = seed();
    let mut all = developer_edits();
    all.shuffle(&mut StdRng::seed_from_u64(seed));
    for (edits, offset) in all.into_iter().take(rounds).zip(0..) {
        let mut site = fresh_site(server, Input::Log, 100 * seed + offset);
        site.deliver();
        // One row is a dead letter.
        fs::File::options().append(true).open(site.path("orders.csv")).unwrap().write_all(b"x,new\n").unwrap();
        site.job("state", None).await.unwrap();
        site.develop(&edits).await;
        site.deliver();
        site.develop(&[]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_developer_gets_an_exact_table_with_at_most_one_command() {
    Box::pin(play_developer(Some(&Postgres::start_with(&[("fsync", "off")])), 12)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_developer_gets_an_exact_directory_with_at_most_one_command() {
    Box::pin(play_developer(None, usize::MAX)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_remedy_never_makes_a_table_worse() {
    Box::pin(play(Some(&Postgres::start_with(&[("fsync", "off")])))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_remedy_never_makes_a_directory_worse() {
    Box::pin(play(None)).await;
}
