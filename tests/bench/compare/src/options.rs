//! The command line that all benchmarks share.

use clap::{Parser, builder::PossibleValuesParser, value_parser};

/// Compares a job with other tools. Exits with an error if a result is wrong or a target is missed.
#[derive(Debug, Parser)]
pub struct Options {
    /// Input rows [default: the size that the target is stated for]
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    pub rows: Option<u64>,
    /// Runs of each contender
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Parts to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

/// Like [`Options::with_parts`], for arguments that include the options.
pub fn parse_with_parts<A: Parser>(parts: &[&'static str]) -> A {
    let command = A::command().mut_arg("only", |only| only.value_parser(PossibleValuesParser::new(parts)));
    A::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}

impl Options {
    /// Parses the command line of a benchmark with these parts, or exits.
    pub fn with_parts(parts: &[&'static str]) -> Self {
        parse_with_parts(parts)
    }

    /// Whether no other part is selected.
    pub fn runs_only(&self, parts: &[&str]) -> bool {
        !self.only.is_empty() && self.only.iter().all(|only| parts.contains(&only.as_str()))
    }

    /// The members of this group that `--only` names, or all of them if it names none.
    pub fn selected<'a>(&self, group: &[&'a str]) -> Vec<&'a str> {
        let named: Vec<_> =
            group.iter().copied().filter(|member| self.only.iter().any(|only| only == member)).collect();
        if named.is_empty() { group.to_vec() } else { named }
    }

    /// Whether this part is selected.
    pub fn runs(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == part)
    }
}
