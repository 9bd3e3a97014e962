//! Activates each planted defect (a deliberate bug) in turn, and prints a Markdown table of how the simulation and
//! model checking find it. Fails if both methods miss a defect.
//!
//! The bugs of the coordinator's state machine exist only in an edited copy of the workspace. To include them, start
//! this program through the `seeded` program.

use std::process::ExitCode;

use clap::Parser;
use ratified_simulation::defects::{model_defect::SeededDefect, search};

/// Seeds each defect in turn and looks which tests find it.
#[derive(Debug, Parser)]
struct Args {
    /// Give up after so many seeds.
    #[arg(long, default_value_t = 15_000)]
    seeds: u64,
    /// How many threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Only defects whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
}

fn main() -> ExitCode {
    let args = Args::parse();
    // A defect may trip an assertion of the state machine. That counts as finding it, so the panic is not printed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut all_found = true;
    // `seed` is the first random seed that fails, and `steps` is the length of the model checker's counterexample.
    println!("| defect | found by | seed | steps | seen as |\n|---|---|---|---|---|");
    for defect in SeededDefect::all().filter(|defect| defect.name().contains(&args.only)) {
        let found = search::find_defect(defect, args.seeds, args.threads);
        let seed = found.simulation.as_ref().map_or_else(|| "-".to_owned(), |(seed, _)| seed.to_string());
        let steps = found.model_checking.as_ref().map_or_else(|| "-".to_owned(), |(steps, _)| steps.to_string());
        let invariant = match (&found.simulation, &found.model_checking) {
            (Some((_, violation)), _) | (None, Some((_, violation))) => invariant_name(violation),
            (None, None) => {
                all_found = false;
                ""
            }
        };
        println!("| {} | {} | {seed} | {steps} | {invariant} |", defect.name(), found.found_by());
    }
    if all_found { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Extracts the invariant from a message such as `at 120 ms: INVARIANT: DETAILS`.
fn invariant_name(violation: &str) -> &str {
    violation.split(": ").find(|part| !part.starts_with("at ")).unwrap_or_default()
}
