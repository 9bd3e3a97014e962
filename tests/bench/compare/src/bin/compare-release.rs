//! Interleaves the benchmarks of an earlier release with those of the checkout.
//!
//! Figures from different days or machines differ by more than most slowdowns do, so only this shows one.

use anyhow::Result;
use clap::Parser;
use ratified_compare::{
    Mirrors, Options, Programs, Ratio, Report, Sample, by_round, interleave,
    loads::{Files, Input, Shape, Tables},
    parse_with_parts,
};

const MIN_RELATIVE_SPEED: f64 = 0.9;

/// Builds a release, and compares its speed with the checkout's. Fails if the checkout is over 10% slower.
#[derive(Parser)]
struct Arguments {
    /// The commit or tag of the release
    release: String,
    #[command(flatten)]
    options: Options,
}

struct Comparison {
    arguments: Arguments,
    checkout: Programs,
    release: Programs,
}

fn main() -> Result<()> {
    let arguments: Arguments = parse_with_parts(&["parquet", "mirror", "upsert"]);
    let release = Programs::of_release(&arguments.release)?;
    let comparison = Comparison { arguments, checkout: Programs::of_checkout()?, release };
    let options = &comparison.arguments.options;
    let mut report = Report::default();
    if options.runs("parquet") {
        comparison.parquet(&mut report)?;
    }
    if options.runs("mirror") {
        comparison.mirror(&mut report)?;
    }
    if options.runs("upsert") {
        comparison.upsert(&mut report)?;
    }
    report.finish()
}

impl Comparison {
    fn report(&self, work: &str, [checkout, release]: [&Sample; 2], report: &mut Report) {
        let name = format!("{work}, speed relative to {}", self.arguments.release);
        report.ratio(&name, Ratio::of_speeds(checkout, release), MIN_RELATIVE_SPEED);
    }

    fn parquet(&self, report: &mut Report) -> Result<()> {
        let options = &self.arguments.options;
        let files = Files::new()?;
        for shape in [Shape::Payments, Shape::Wide] {
            let input = Input::write(shape, options.rows.unwrap_or(3_000_000), None)?;
            let mut checkout = || files.parquet(&self.checkout.load, "batches", &input);
            let mut release = || files.parquet(&self.release.load, "batches", &input);
            let samples = interleave(options.rounds, [("checkout", &mut checkout), ("release", &mut release)])?;
            self.report(&format!("Arrow batches to Parquet, {}", shape.name()), samples.each_ref(), report);
        }
        Ok(())
    }

    fn mirror(&self, report: &mut Report) -> Result<()> {
        let options = &self.arguments.options;
        let mirrors = Mirrors::start(options.rows.unwrap_or(400_000))?;
        for round in 0..options.rounds {
            mirrors.prepare_mirror(&self.checkout.mirror, &format!("checkout{round}"))?;
            mirrors.prepare_mirror(&self.release.mirror, &format!("release{round}"))?;
        }
        mirrors.write_backlog()?;
        let mut checkout =
            by_round(|round| mirrors.catch_up_mirror(&self.checkout.mirror, &format!("checkout{round}")));
        let mut release = by_round(|round| mirrors.catch_up_mirror(&self.release.mirror, &format!("release{round}")));
        let samples = interleave(options.rounds, [("checkout", &mut checkout), ("release", &mut release)])?;
        self.report("a mirror's backlog", samples.each_ref(), report);
        Ok(())
    }

    /// psql runs too, because the server does nearly all of an upsert's work.
    fn upsert(&self, report: &mut Report) -> Result<()> {
        let options = &self.arguments.options;
        let input = Input::write(Shape::Payments, options.rows.unwrap_or(2_000_000), None)?;
        let tables = Tables::start();
        let mut checkout = || tables.job(&self.checkout.load, "shared", &input, true);
        let mut release = || tables.job(&self.release.load, "shared", &input, true);
        let mut psql = || tables.psql(&input, true);
        let [checkout, release, psql] =
            interleave(options.rounds, [("checkout", &mut checkout), ("release", &mut release), ("psql", &mut psql)])?;
        println!("an upsert, speed relative to psql: {}", Ratio::of_speeds(&checkout, &psql));
        self.report("an upsert", [&checkout, &release], report);
        Ok(())
    }
}
