//! Runs seeds of the job simulation, each in a process of its own.
//!
//! The job simulation (`src/job/`) runs a whole job through random faults, and compares its output with a model. Each
//! seed draws a set of *choices*: properties of the job, and kinds of event such as a failover. A *campaign* runs many
//! seeds. It uses pairwise coverage: it fails unless every two compatible choices have occurred together in some seed.
//! It must also reach the rare situations of `src/job/situations.rs`.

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
    choices::{self, Choice, Choices},
    situations::{SITUATIONS, Situation},
};
use tracing_subscriber::filter::LevelFilter;

/// One seed in this many runs twice, to check that `--trace` replays it exactly.
const REPLAY_PERIOD: u64 = 25;
/// A campaign must reach each rare situation in this many seeds.
const MIN_SITUATION_SEEDS: u64 = 3;
/// The most seeds that it adds for one situation.
const MAX_SITUATION_SEEDS: u64 = 60;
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
    /// Give every seed these choices, such as Failover,Standbys
    #[arg(long, value_delimiter = ',', value_parser = parse_choice)]
    with: Vec<Choice>,
    /// Give no seed these choices
    #[arg(long, value_delimiter = ',', value_parser = parse_choice)]
    without: Vec<Choice>,
    /// Give every seed exactly these choices
    #[arg(long, value_delimiter = ',', value_parser = parse_choice, conflicts_with_all = ["with", "without"])]
    choices: Vec<Choice>,
    /// Stop after this many seeds have failed
    #[arg(long, default_value_t = 10)]
    max_failures: usize,
    /// Replay this seed, and print each event, write and warning
    #[arg(long)]
    trace: Option<u64>,
    /// Print the outcome of --trace as JSON in the last line
    #[arg(long, hide = true)]
    json: bool,
    /// Print nothing else
    #[arg(long, hide = true)]
    quiet: bool,
}

fn parse_choice(name: &str) -> serde_json::Result<Choice> {
    serde_json::from_value(name.into())
}

/// Everything that determines a run.
struct Case {
    seed: u64,
    choices: Choices,
}

impl Args {
    /// Returns the seed with its choices, or `None` if the flags allow no complete set of choices.
    fn case(&self, seed: u64) -> Option<Case> {
        let choices = if self.choices.is_empty() {
            choices::draw(seed, &self.with, &self.without)?
        } else {
            self.choices.iter().copied().collect()
        };
        choices::are_complete(&choices).then_some(Case { seed, choices })
    }
}

impl Case {
    fn replay_arguments(&self) -> String {
        let names = Vec::from_iter(self.choices.iter().map(|choice| format!("{choice:?}")));
        format!("--trace {} --choices {}", self.seed, names.join(","))
    }

    fn run_in_child(&self, flags: &str) -> Outcome {
        let script = format!("ulimit -t {CPU_LIMIT_SECONDS} && exec \"$0\" {} --json {flags}", self.replay_arguments());
        let program = std::env::current_exe().expect("this program");
        let output = Command::new("sh").args(["-c", &script]).arg(program).output().expect("a child process");
        let stdout = String::from_utf8_lossy(&output.stdout);
        serde_json::from_str(stdout.lines().last().unwrap_or_default()).unwrap_or_else(|_| {
            let violation = format!("it ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
            Outcome { violation: Some(violation), ..Outcome::default() }
        })
    }

    fn check(&self) -> Outcome {
        let mut outcome = self.run_in_child("--quiet");
        if outcome.violation.is_none() && self.seed.is_multiple_of(REPLAY_PERIOD) && self.run_in_child("") != outcome {
            outcome.violation = Some("its replay differs".to_owned());
        }
        outcome
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let seeds = match args.trace {
        Some(seed) => vec![seed],
        None if args.only.is_empty() => Vec::from_iter(args.base..args.base.saturating_add(args.seeds)),
        None => args.only.clone(),
    };
    let mut cases = Vec::from_iter(seeds.into_iter().filter_map(|seed| args.case(seed)));
    if cases.is_empty() {
        eprintln!("no seed fits: the choices conflict, or lack a value of a row in choices.rs");
        return ExitCode::FAILURE;
    }
    let has_passed = if args.trace.is_some() { trace(cases.remove(0), &args) } else { campaign(&cases, &args) };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn trace(case: Case, args: &Args) -> bool {
    let is_verbose = !args.quiet;
    if args.quiet {
        // Without a subscriber, a job prints its warnings.
        tracing_subscriber::fmt().with_max_level(LevelFilter::OFF).init();
    }
    // The run needs a new thread. std draws the keys of its hash maps once per thread, and the main thread may already
    // have drawn them from real randomness instead of the seed.
    let thread =
        thread::Builder::new().stack_size(16 << 20).spawn(move || job::run(case.seed, case.choices, is_verbose));
    let outcome = thread.expect("a thread").join().expect("no panic");
    if args.json {
        println!("{}", serde_json::to_string(&outcome).expect("JSON"));
    }
    outcome.violation.is_none()
}

fn campaign(cases: &[Case], args: &Args) -> bool {
    let started = Instant::now();
    let mut tally =
        Tally { pairs: choices::valid_pairs().into_iter().map(|pair| (pair, 0)).collect(), ..Tally::default() };
    tally.run(cases, args.max_failures);
    let covers_pairs =
        args.only.is_empty() && args.with.is_empty() && args.without.is_empty() && args.choices.is_empty();
    // A short run misses some pairs by chance, so it may add seeds that have them.
    let mut spare_seeds = (args.base + args.seeds..).take(cases.len());
    while covers_pairs
        && tally.failures == 0
        && let (0, missing) = tally.rarest()
    {
        let extra = Vec::from_iter(
            group(&missing)
                .iter()
                .zip(&mut spare_seeds)
                .filter_map(|(with, seed)| Some(Case { seed, choices: choices::draw(seed, with, &[])? })),
        );
        if extra.is_empty() {
            break;
        }
        tally.run(&extra, args.max_failures);
    }
    if covers_pairs && tally.rarest().0 > 0 {
        add_situations(&mut tally, args.base + 2 * args.seeds, args.max_failures);
    }
    let Tally { finished, failures, digest, .. } = tally;
    println!("{finished} seeds in {:.0?}, {failures} failed, digest {digest:016x}", started.elapsed());
    if failures > 0 || !covers_pairs {
        return failures == 0;
    }
    let (fewest, rarest) = tally.rarest();
    let examples = &rarest[..rarest.len().min(SHOWN_PAIRS)];
    println!("of {} valid pairs, the rarest occurred in {fewest} seeds, such as {examples:?}", tally.pairs.len());
    let counts = Vec::from_iter(SITUATIONS.iter().map(|(situation, _)| (situation, tally.seeds_with(*situation))));
    println!("seeds per situation, of which each needs {MIN_SITUATION_SEEDS}: {counts:?}");
    fewest > 0 && counts.iter().all(|(_, count)| *count >= MIN_SITUATION_SEEDS)
}

/// Runs further seeds for each situation that has been too rare, with choices that make it likely.
fn add_situations(tally: &mut Tally, first_seed: u64, max_failures: usize) {
    for (situation, with) in SITUATIONS {
        for seed in first_seed..first_seed + MAX_SITUATION_SEEDS {
            if tally.failures > 0 || tally.seeds_with(*situation) >= MIN_SITUATION_SEEDS {
                break;
            }
            let choices = choices::draw(seed, with, &[]).expect("compatible choices");
            tally.run(&[Case { seed, choices }], max_failures);
        }
    }
}

/// Combines pairs that can occur in one seed.
fn group(pairs: &[(Choice, Choice)]) -> Vec<Vec<Choice>> {
    let mut groups: Vec<Vec<Choice>> = Vec::new();
    for (one, other) in pairs {
        match groups.iter_mut().find(|group| choices::are_compatible(group.iter().chain([one, other]))) {
            Some(group) => group.extend([one, other]),
            None => groups.push(vec![*one, *other]),
        }
    }
    groups
}

#[derive(Default)]
struct Tally {
    /// The number of seeds in which each valid pair has occurred.
    pairs: BTreeMap<(Choice, Choice), u64>,
    /// The number of seeds in which each situation has arisen.
    situations: BTreeMap<Situation, u64>,
    finished: usize,
    failures: usize,
    /// Combines the hashes of all seeds, so that two builds can be compared.
    digest: u64,
}

impl Tally {
    fn run(&mut self, cases: &[Case], max_failures: usize) {
        let next = AtomicUsize::new(0);
        let take_case = || cases.get(next.fetch_add(1, Ordering::Relaxed));
        thread::scope(|threads| {
            let (sender, outcomes) = mpsc::channel();
            // A seed spends some of its time waiting for its process and its blocking thread.
            for sender in vec![sender; 2 * thread::available_parallelism().map_or(1, usize::from)] {
                threads
                    .spawn(move || std::iter::from_fn(take_case).all(|case| sender.send((case, case.check())).is_ok()));
            }
            for (case, outcome) in outcomes {
                self.add(case, outcome);
                if self.failures >= max_failures.max(1) {
                    break;
                }
            }
        });
    }

    fn add(&mut self, case: &Case, outcome: Outcome) {
        self.finished += 1;
        self.digest ^= outcome.hash;
        for pair in choices::pairs(&outcome.covered) {
            *self.pairs.get_mut(&pair).expect("a valid pair") += 1;
        }
        for situation in outcome.situations {
            *self.situations.entry(situation).or_default() += 1;
        }
        if let Some(violation) = outcome.violation {
            self.failures += 1;
            println!("seed {} failed: {violation}\n{}", case.seed, outcome.events.join("\n"));
            println!(
                "Replay it with: cargo run -p ratified-network --bin job-simulation -- {}\n",
                case.replay_arguments()
            );
        }
        if self.finished.is_multiple_of(PROGRESS_PERIOD) {
            println!("{} seeds so far, {} failed", self.finished, self.failures);
        }
    }

    fn seeds_with(&self, situation: Situation) -> u64 {
        self.situations.get(&situation).copied().unwrap_or(0)
    }

    /// Returns the lowest number of seeds in which any pair has occurred, and the pairs with that number.
    fn rarest(&self) -> (u64, Vec<(Choice, Choice)>) {
        let fewest = self.pairs.values().copied().min().unwrap_or(0);
        (fewest, self.pairs.iter().filter(|(_, count)| **count == fewest).map(|(pair, _)| *pair).collect())
    }
}
