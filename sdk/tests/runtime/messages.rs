//! The messages that operators meet most often, as a program without a `tracing` subscriber prints them.
//!
//! Each names its server or job once, and advises only what helps. After a change, run this test with
//! `RECORD_MESSAGES=1`, and read the difference in `messages.txt` as an operator would.

use std::{
    env, fs,
    net::TcpListener,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use async_trait::async_trait;
use clap::Parser;
use ratified::{
    SinkError, TwoPhaseSink,
    job::{
        Command, CommandOptions, DeadLetterBudget, JobBuilder, JobCommand, JobSource, JobState, Jobs, Page, RetryPolicy,
    },
    prelude::*,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::{runtime::Builder, time::sleep};

use crate::{
    service::Log,
    signals::run_child,
    standby::until,
    support::site::{FileJob, POISON, Row},
};

const SNAPSHOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runtime/messages.txt");
const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn the_common_messages_are_as_recorded() {
    let Some(child) = run_child("messages::the_common_messages_are_as_recorded") else { return print_messages() };
    let [stdout, stderr] = [child.stdout, child.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    let mut printed = String::new();
    for ((title, stdout), (_, stderr)) in scenes(&stdout).zip(scenes(&stderr)) {
        let mut lines = vec![format!("## {title}")];
        for line in stdout.lines().chain(stderr.lines()).map(normalized) {
            // Jitter decides how often a warning is repeated.
            if !line.starts_with("warning: ") || !lines.contains(&line) {
                lines.push(line);
            }
        }
        printed += &(lines.join("\n") + "\n\n");
    }
    if env::var_os("RECORD_MESSAGES").is_some() {
        fs::write(SNAPSHOT, printed.trim_end().to_owned() + "\n").unwrap();
    }
    let recorded = fs::read_to_string(SNAPSHOT).unwrap();
    for (printed, recorded) in printed.split("\n\n").zip(recorded.split("\n\n")) {
        assert!(printed.trim() == recorded.trim(), "printed:\n{printed}\n\nrecorded:\n{recorded}");
    }
    assert_eq!(printed.trim(), recorded.trim());
}

/// The title and the text of each scene in one stream.
fn scenes(output: &str) -> impl Iterator<Item = (&str, &str)> {
    output.split("<scene>").skip(1).map(|scene| scene.split_once("</scene>").unwrap().0.split_once('\n').unwrap())
}

/// Replaces what differs between runs.
fn normalized(line: &str) -> String {
    let mut text = String::new();
    // macOS resolves the temporary directory to this path.
    let line = line.replace("/private/tmp/", "/tmp/");
    let mut words = line.split_inclusive([' ', '(', ')', ',', ';', '/']).peekable();
    while let Some(word) = words.next() {
        let (value, end) = word.split_at(word.trim_end_matches([' ', '(', ')', ',', ';', '/', ':', '.']).len());
        let is_number = |text: &str| text.parse::<f64>().is_ok();
        let next = words.peek().map_or("", |next| next.trim_end_matches([' ', ')', ',', ';', '.']));
        let replacement = match value {
            _ if value.parse::<ratified::TxnId>().is_ok() => "ID",
            _ if value.starts_with("20") && value.ends_with('Z') => "TIME",
            _ if value.starts_with(".tmp") => "SITE",
            _ if value.starts_with("127.0.0.1:") => "HOST:PORT",
            _ if ["ms", "ns", "s"].iter().any(|unit| value.strip_suffix(unit).is_some_and(is_number)) => "DURATION",
            _ if is_number(value) && (["s", "times"].contains(&next) || text.ends_with("attempts: ")) => "N",
            _ => value,
        };
        text.extend([replacement, end]);
    }
    text
}

async fn scene<T>(title: &str, action: impl Future<Output = T>) {
    println!("<scene>{title}");
    eprintln!("<scene>{title}");
    action.await;
    println!("</scene>");
    eprintln!("</scene>");
}

fn print_messages() {
    let root = tempfile::tempdir_in("/tmp").unwrap();
    env::set_current_dir(root.path()).unwrap();
    let runtime = |is_paused| Builder::new_current_thread().enable_all().start_paused(is_paused).build().unwrap();
    runtime(false).block_on(Box::pin(bad_input()));
    runtime(false).block_on(Box::pin(lost_data()));
    runtime(true).block_on(Box::pin(failing_servers()));
    runtime(true).block_on(Box::pin(copies()));
}

fn arguments(line: &str) -> Option<JobCommand> {
    #[derive(Parser)]
    struct Args {
        #[command(subcommand)]
        command: Option<JobCommand>,
    }
    Args::parse_from(["job"].into_iter().chain(line.split_whitespace())).command
}

fn on_host<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>, host: &'static str) -> JobBuilder<J, S> {
    job.sink_options(move |options| options.owner(host.to_owned().try_into().unwrap())).stop_on_signals(false)
}

/// What `main` prints if it returns the result of `run`.
async fn run_without_commands(job: JobBuilder<impl JobSource, impl TwoPhaseSink>) {
    eprintln!("Error: {:?}", job.run().await.unwrap_err());
}

fn convert(id: u64) -> Result<u64, BoxError> {
    if id == POISON { Err("no rate from https://job:hunter2@rates.test/eur".into()) } else { Ok(id) }
}

/// Starts a new site with these ids as its input.
fn deliver(ids: &str) {
    for entry in fs::read_dir(".").unwrap().map(|entry| entry.unwrap().path()) {
        fs::remove_dir_all(&entry).or_else(|_| fs::remove_file(&entry)).unwrap();
    }
    fs::write("in.csv", format!("id\n{}\n", ids.replace(' ', "\n"))).unwrap();
}

fn load_as(name: &str) -> FileJob {
    let ids = Job::named(name).source(CsvSource::<Row>::new("in.csv")).try_map(|row| convert(row.id));
    on_host(ids.sink(FileSink::json("out")).state_dir("state"), "pod1:7")
}

fn load() -> FileJob {
    load_as("orders")
}

async fn bad_input() {
    let with_letters = || load().dead_letters(FileSink::json("rejects"));
    scene("The input is missing", load().run_command(None)).await;
    deliver("1 x 3");
    scene("A row is unreadable", load().run_command(None)).await;
    scene("A row is unreadable, in a program without commands", run_without_commands(load())).await;
    scene("A row becomes a dead letter", with_letters().run_command(None)).await;
    deliver("x x x");
    let strict = with_letters().dead_letter_budget(DeadLetterBudget::default().min_records(2));
    scene("The dead-letter budget is exceeded", strict.run_command(None)).await;
    deliver("1 666 3");
    scene("A step fails", with_letters().run_command(None)).await;
    scene("skip --dry-run", with_letters().run_command(arguments("skip --dry-run"))).await;
    scene("skip --yes", with_letters().run_command(arguments("skip --yes --reason test"))).await;
    scene("status after skip", with_letters().run_command(arguments("status"))).await;
    scene("A command is not confirmed", with_letters().run_command(arguments("seek --to start"))).await;
}

async fn lost_data() {
    let loaded = async || {
        deliver("1 2 3");
        load().run().await.unwrap();
    };
    loaded().await;
    scene("The job was renamed", Jobs::new().add(load_as("sales")).run_command(None)).await;
    fs::write("in.csv", "id\n4\n5\n6\n").unwrap();
    scene("The input was replaced", load().run_command(None)).await;
    loaded().await;
    fs::remove_dir_all("state").unwrap();
    scene("The state is lost", load().run_command(None)).await;
    deliver("1");
    scene("The required position is missing", load().require_position(true).run_command(None)).await;

    let directory = || {
        let files = Job::named("orders").source(DirectorySource::new(CsvSource::<Row>::new("*.csv")));
        let ids = files.try_map(|row| convert(row.id)).sink(FileSink::json("out"));
        on_host(ids.state_dir("state").batch_records(1).checkpoint_records(1), "pod1:7")
    };
    deliver("1 666 3");
    directory().run().await.unwrap_err();
    fs::remove_file("in.csv").unwrap();
    scene("Unread input is lost", directory().run_command(None)).await;
    scene("Unread input is lost, in a program without commands", run_without_commands(directory())).await;
}

type Feed = JobBuilder<PagedSource<u64, usize>, MemorySink<u64>>;

fn feed(name: &str, sink: &MemorySink<u64>, response: Result<Vec<u64>, Cause>, follows: bool) -> Feed {
    let fetch = move |cursor: Option<usize>| {
        std::future::ready(response.clone().map(|all| Page::new(all[cursor.unwrap_or(0)..].to_vec(), all.len())))
    };
    let job = Job::named(name).source(PagedSource::new(fetch).follow(follows)).try_map(convert).sink(sink.clone());
    on_host(job.state_in_destination(), "pod1:7")
}

/// The response to the first call of this method takes this time.
struct Hang(SinkMethod, Duration, AtomicBool);

#[async_trait]
impl MemoryHooks<u64> for Hang {
    async fn after(&self, call: SinkCall<'_>, _: Option<&SinkError>) -> Result<(), SinkError> {
        if call.method == self.0 && !self.2.swap(true, SeqCst) {
            sleep(self.1).await;
        }
        Ok(())
    }
}

fn hanging(method: SinkMethod, time: Duration) -> MemorySink<u64> {
    MemorySink::new().hooks(Hang(method, time, AtomicBool::new(false)))
}

fn failing(error: &SinkError, times: usize) -> MemorySink<u64> {
    let sink = MemorySink::new();
    (0..times).for_each(|_| sink.fail_next(SinkMethod::Write, error.clone()));
    sink
}

async fn failing_servers() {
    let into = |sink| feed("orders", &sink, Ok(vec![1]), false);
    let one_restart = || RetryPolicy::default().max_restarts_without_progress(1);
    let invalid = failing(&SinkError::invalid_record("the amount is negative"), 100);
    scene("The sink rejects a record", into(invalid).run_command(None)).await;
    let denied = failing(&SinkError::unusable("permission denied for table orders"), 100);
    scene("The sink lacks a permission", into(denied).run_command(None)).await;
    let reset = SinkError::indeterminate("connection reset");
    scene("The sink has an outage", into(failing(&reset, 1)).run_command(None)).await;
    let unreachable_sink = SinkError::indeterminate("cannot connect to db.test:5432");
    scene("The sink stays down", into(failing(&unreachable_sink, 100)).retry_policy(one_restart()).run_command(None))
        .await;
    let silent =
        into(hanging(SinkMethod::ListStaged, MINUTE * 60)).retry_policy(one_restart().max_restarts_without_progress(0));
    scene("The sink does not respond", silent.run_command(None)).await;
    let down = feed("orders", &MemorySink::new(), Err(Cause::temporary("503 from api.test")), false);
    scene("The source stays down", down.retry_policy(one_restart()).run_command(None)).await;

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let job = Job::named("orders").source(MemorySource::new([1])).sink(MemorySink::new());
    let job = on_host(job.coordinator(format!("http://{}", silent.local_addr().unwrap())), "pod1:7");
    scene("The coordinator does not respond", job.run_command(None)).await;
}

/// The copy's flush outlasts the time for which `pause` waits, so the copy is fenced.
async fn pause_busy_copy() {
    let sink = hanging(SinkMethod::PreCommit, Duration::from_secs(25));
    let copy = |host| on_host(feed("orders", &sink, Ok(vec![1]), true), host).standby(true);
    let running = tokio::spawn(copy("pod1:7").run());
    until(async || sink.pending_transactions() > 0).await;
    copy("laptop:9").execute(Command::Pause, CommandOptions::default().reason("migration")).await.unwrap();
    sleep(MINUTE).await;
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_a_pause_has_fenced_names_the_command_and_gets_no_advice_to_stop() {
    let (log, _guard) = Log::capture();
    pause_busy_copy().await;
    let log = log.text();
    assert!(log.contains("orders was opened by a newer owner (laptop:9, epoch 2)"), "{log}");
    assert!(!log.contains("stop this instance") && !log.contains("ERROR"), "{log}");
}

async fn copies() {
    let sink = MemorySink::new();
    let copy = |host| on_host(feed("orders", &sink, Ok(vec![1]), true), host);
    let first = tokio::spawn(copy("pod1:7").run_command(None));
    until(async || sink.visible() == [1]).await;
    scene("A command meets a running job", copy("laptop:9").run_command(arguments("reset --yes"))).await;
    let second = tokio::spawn(copy("pod2:7").run());
    scene("A second copy takes over", first).await;
    second.abort();

    scene("A pause fences a busy copy", pause_busy_copy()).await;

    let sinks = [(); 2].map(|()| MemorySink::new());
    let orders = || feed("orders", &sinks[0], Ok(vec![POISON]), true);
    let with_refunds = |orders| Jobs::new().add(orders).add(feed("refunds", &sinks[1], Ok(vec![]), true));
    scene("One of several jobs fails", with_refunds(orders()).run_command(None)).await;
    scene("A command lacks --job", with_refunds(orders()).run_command(arguments("skip --yes"))).await;
    let parking = orders().park_on_error(true);
    let health = parking.health();
    tokio::spawn(with_refunds(parking).run_command(None));
    let park = async {
        health.wait_for(|state| matches!(state, JobState::Parked(_))).await;
        sleep(Duration::from_secs(1)).await;
    };
    scene("One of several jobs parks", park).await;
    scene("status of a parked job", with_refunds(orders().park_on_error(true)).run_command(arguments("status"))).await;
}
