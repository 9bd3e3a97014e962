//! Runs seeds of the job simulation, each in a process of its own.

use std::{
    collections::BTreeMap,
    process::{Command, ExitCode},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Instant,
};

use clap::Parser;
use ratified_network::job::{
    self, Outcome,
    choices::{self, Choice},
};
use tracing_subscriber::filter::LevelFilter;

/// One seed in this many runs twice, to check that it replays exactly.
const REPLAY_PERIOD: u64 = 25;
const SHOWN_PAIRS: usize = 10;
const PROGRESS_PERIOD: usize = 5000;
/// A seed that never waits also stops the simulated clock, so this limit is in seconds of CPU time.
const CPU_LIMIT_SECONDS: u32 = 60;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs whole jobs through random faults and commands, and compares their output with a model.
#[derive(Parser)]
struct Args {
    /// The number of seeds. Together they must cover every valid pair of choices
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    base: u64,
    /// Run only these seeds
    #[arg(long, value_delimiter = ',')]
    only: Vec<u64>,
    /// Run only the seeds that have all these choices, such as Failover,Standbys
    #[arg(long, value_delimiter = ',', value_parser = |name: &str| serde_json::from_value::<Choice>(name.into()))]
    with: Vec<Choice>,
    /// Run only the seeds that have none of these choices
    #[arg(long, value_delimiter = ',', value_parser = |name: &str| serde_json::from_value::<Choice>(name.into()))]
    without: Vec<Choice>,
    /// Stop after this many seeds have failed
    #[arg(long, default_value_t = 10)]
    max_failures: usize,
    /// Replay this seed, and print each event, write and warning
    #[arg(long)]
    trace: Option<u64>,
    /// Run this seed, and print its outcome as JSON
    #[arg(long, hide = true)]
    child: Option<u64>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let has_passed = if let Some(seed) = args.trace {
        run_here(seed, true).violation.is_none()
    } else if let Some(seed) = args.child {
        // Without a subscriber, a job prints its warnings.
        tracing_subscriber::fmt().with_max_level(LevelFilter::OFF).init();
        println!("{}", serde_json::to_string(&run_here(seed, false)).expect("JSON"));
        true
    } else {
        campaign(&args)
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The main thread may already have drawn the keys of its hash maps.
fn run_here(seed: u64, is_verbose: bool) -> Outcome {
    let thread = thread::Builder::new().stack_size(16 << 20).spawn(move || job::run(seed, is_verbose));
    thread.expect("a thread").join().expect("no panic")
}

fn run_in_child(seed: u64) -> Outcome {
    let script = format!("ulimit -t {CPU_LIMIT_SECONDS} && exec \"$0\" --child {seed}");
    let program = std::env::current_exe().expect("this program");
    let output = Command::new("sh").args(["-c", &script]).arg(program).output().expect("a child process");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let violation = format!("it ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
        Outcome { violation: Some(violation), ..Outcome::default() }
    })
}

fn check(seed: u64) -> Outcome {
    let mut outcome = run_in_child(seed);
    if outcome.violation.is_none() && seed.is_multiple_of(REPLAY_PERIOD) && run_in_child(seed) != outcome {
        outcome.violation = Some("two runs differ".to_owned());
    }
    outcome
}

fn campaign(args: &Args) -> bool {
    let is_wanted = |seed: &u64| {
        let chosen = choices::of_seed(*seed);
        args.with.iter().all(|choice| chosen.contains(choice))
            && !args.without.iter().any(|choice| chosen.contains(choice))
    };
    let range = args.base..args.base.saturating_add(args.seeds);
    let seeds = if args.only.is_empty() { range.clone().filter(is_wanted).collect() } else { args.only.clone() };
    let started = Instant::now();
    let mut tally =
        Tally { pairs: choices::valid_pairs().into_iter().map(|pair| (pair, 0)).collect(), finished: 0, failures: 0 };
    tally.run(&seeds, args.max_failures);
    let covers_pairs = args.only.is_empty() && args.with.is_empty() && args.without.is_empty();
    if covers_pairs
        && tally.failures == 0
        && let (0, missing) = tally.rarest()
    {
        // A short run can miss a pair by chance, so it may add a tenth more seeds that allow one.
        let may_fill_gap = |seed: &u64| choices::pairs(&choices::of_seed(*seed)).any(|pair| missing.contains(&pair));
        let later = (range.end..u64::MAX).take(100 * seeds.len());
        tally.run(&Vec::from_iter(later.filter(may_fill_gap).take(seeds.len() / 10)), args.max_failures);
    }
    println!("{} seeds in {:.0?}, {} failed", tally.finished, started.elapsed(), tally.failures);
    if tally.failures > 0 || !covers_pairs {
        return tally.failures == 0 && tally.finished > 0;
    }
    let (fewest, rarest) = tally.rarest();
    let examples = &rarest[..rarest.len().min(SHOWN_PAIRS)];
    println!("of {} valid pairs, the rarest occurred in {fewest} seeds, such as {examples:?}", tally.pairs.len());
    fewest > 0
}

struct Tally {
    /// The number of seeds in which each valid pair has occurred.
    pairs: BTreeMap<(Choice, Choice), u64>,
    finished: usize,
    failures: usize,
}

impl Tally {
    fn run(&mut self, seeds: &[u64], max_failures: usize) {
        let next = AtomicUsize::new(0);
        let take_seed = || seeds.get(next.fetch_add(1, Ordering::Relaxed)).copied();
        thread::scope(|threads| {
            let (sender, outcomes) = mpsc::channel();
            // A seed spends some of its time waiting for its process and its blocking thread.
            for sender in vec![sender; 2 * thread::available_parallelism().map_or(1, usize::from)] {
                threads
                    .spawn(move || std::iter::from_fn(take_seed).all(|seed| sender.send((seed, check(seed))).is_ok()));
            }
            for (seed, outcome) in outcomes {
                self.add(seed, outcome);
                if self.failures >= max_failures.max(1) {
                    break;
                }
            }
        });
    }

    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.finished += 1;
        for pair in choices::pairs(&outcome.covered) {
            *self.pairs.get_mut(&pair).expect("a valid pair") += 1;
        }
        if let Some(violation) = outcome.violation {
            self.failures += 1;
            println!("seed {seed} failed: {violation}\n{}", outcome.events.join("\n"));
            println!("Replay it with: cargo run -p ratified-network --bin job-simulation -- --trace {seed}\n");
        }
        if self.finished.is_multiple_of(PROGRESS_PERIOD) {
            println!("{} seeds so far, {} failed", self.finished, self.failures);
        }
    }

    fn rarest(&self) -> (u64, Vec<(Choice, Choice)>) {
        let fewest = self.pairs.values().copied().min().unwrap_or(0);
        (fewest, self.pairs.iter().filter(|(_, count)| **count == fewest).map(|(pair, _)| *pair).collect())
    }
}
