//! Shared parts of the whole-process benchmarks. Each binary of this package compares one job with other tools.
//!
//! Contenders take turns, so that a change in the machine's load affects all of them, and results are medians.

pub mod loads;
mod measure;
mod mirror;
mod options;
mod programs;
mod release;
mod report;

pub use self::{
    measure::{Ratio, Sample, by_round, interleave, measure, median, peak_mib},
    mirror::Mirrors,
    options::{Options, parse_with_parts},
    programs::{Background, Coordinator, java_classpath, output, python, release_bin, workspace},
    release::Programs,
    report::Report,
};
