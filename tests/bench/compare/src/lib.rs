//! Shared parts of the whole-process benchmarks. Each binary of this package compares one job with other tools.
//!
//! Contenders take turns, so that a change in the machine's load affects all of them, and results are medians.

mod measure;
mod options;
mod programs;
mod report;

pub use self::{
    measure::{Ratio, Sample, interleave, measure, median, peak_mib},
    options::Options,
    programs::{Background, Coordinator, java_classpath, output, python, release_bin, workspace},
    report::Report,
};
