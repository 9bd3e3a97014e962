//! A stateful job in a child process that is killed with SIGKILL. The child is this test, started with `COORDINATOR` set.

use std::{
    collections::HashMap,
    env, fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use ratified::{
    CoordinatorApi, JobSinkBuilder,
    job::{Job, State, StateDirectory, Step},
    pending::FileStore,
    sinks::file::FileSink,
};
use ratified_servers::tally;

use crate::support::{
    World,
    numbers::{Kind, Numbers},
};

const COORDINATOR: &str = "STATE_KILLS_COORDINATOR";
const END: &str = "STATE_KILLS_END";
const KILLS: u64 = 50;
const INPUTS_PER_KILL: u64 = 150;

/// New keys keep appearing, so the state outgrows the commit and moves to the directory.
fn key(number: u64) -> u64 {
    if number.is_multiple_of(10) { number } else { number % 13 }
}

fn is_rejected(number: u64) -> bool {
    number % 311 == 310
}

async fn child(url: &str) {
    let count = Step::stateful(State::version(1), |counts: &mut HashMap<String, u32>, number, emit| {
        let count = counts.entry(format!("{:0200}", key(number))).or_default();
        *count += 1;
        emit.push((number, if is_rejected(number) { f64::NAN } else { f64::from(*count) }));
        Ok(())
    });
    let files = FileSink::json_lines("out", "counts".parse().unwrap()).build().unwrap();
    let sink = JobSinkBuilder::new(files, CoordinatorApi::new(url).unwrap())
        .pending(FileStore::new("pending"))
        .first_start(true)
        .on_point(|point| println!("passed {point:?}"));
    let source = Numbers::below(env::var(END).unwrap().parse().unwrap(), Kind::Rewinds);
    let job = Job::from_step("counts".parse().unwrap(), source, count, sink).state_store(StateDirectory::new("state"));
    let job = job.on_rejected(|number, _, emit| {
        emit.push((number, -1.0));
        Ok(())
    });
    job.pipelined(true).checkpoint_records(50).run().await.unwrap();
    // A child that is faster than its parent waits for the kill.
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

fn start(world: &World, end: u64) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(["a_running_count_per_key_after_50_kills", "--nocapture"])
        .env(COORDINATOR, format!("http://{}", world.addr()))
        .env(END, end.to_string())
        .current_dir(&world.dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

fn output(dir: &Path) -> Vec<(u64, f64)> {
    let files = fs::read_dir(dir.join("out")).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
    let text: String = files.map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut rows: Vec<(u64, f64)> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    rows.sort_by_key(|(number, _)| *number);
    rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_count_per_key_after_50_kills_equals_an_uninterrupted_run() {
    if let Ok(url) = env::var(COORDINATOR) {
        return child(&url).await;
    }
    let (killed, uninterrupted, end) = (World::start().await, World::start().await, KILLS * INPUTS_PER_KILL);
    for kill in 1..=KILLS {
        // The input grows, so every child has at least two checkpoints of five points each to pass.
        let mut child = start(&killed, kill * INPUTS_PER_KILL);
        let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        assert!(lines.filter(|line| line.as_ref().unwrap().contains("passed ")).nth(kill as usize % 10).is_some());
        std::thread::sleep(Duration::from_micros(kill * 617 % 3000));
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().code(), None);
        tally::fault("SIGKILL job");
    }
    assert!(!output(killed.dir.path()).is_empty());
    let mut counts = HashMap::new();
    let model = (0..end).map(|number| {
        let count = counts.entry(key(number)).and_modify(|count| *count += 1.0).or_insert(1.0);
        (number, if is_rejected(number) { -1.0 } else { *count })
    });
    let model: Vec<_> = model.collect();
    for world in [&uninterrupted, &killed] {
        assert!(start(world, end).wait_with_output().unwrap().status.success());
        assert!(output(world.dir.path()) == model, "the counts differ");
        assert_eq!(fs::read_dir(world.dir.path().join("state")).unwrap().count(), 1);
    }
}
