//! The command line.

use std::ops::Deref;

use clap::Parser;

/// Compares jobs with hand-written loops. Exits with an error if a result is wrong or a target is missed.
#[derive(Debug, Parser)]
#[group(skip)]
pub(crate) struct Options {
    #[command(flatten)]
    shared: Shared,
    /// The planned length of each timed run
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    pub(crate) seconds: f64,
}

type Shared = ratified_compare::Options;

fn seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds)).ok_or("expected a number from 0.1 to 3600")
}

impl Deref for Options {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}
