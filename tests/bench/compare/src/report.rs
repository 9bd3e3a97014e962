//! Results and their targets.

use anyhow::{Result, ensure};

use crate::Ratio;

/// Prints results, and remembers which of them miss their target.
#[derive(Debug, Default)]
pub struct Report {
    missed: Vec<String>,
}

impl Report {
    /// Adds a result that must reach its target.
    pub fn at_least(&mut self, name: &str, value: f64, target: f64) {
        self.add(format!("{name}: {value:.2} (target: at least {target})"), value >= target);
    }

    /// Adds a relative speed whose median must reach its target.
    pub fn ratio(&mut self, name: &str, ratio: Ratio, target: f64) {
        self.add(format!("{name}: {ratio} (target: at least {target})"), ratio.median >= target);
    }

    /// Adds a relative cost whose median must not exceed its target.
    pub fn cost(&mut self, name: &str, ratio: Ratio, target: f64) {
        self.add(format!("{name}: {ratio} (target: at most {target})"), ratio.median <= target);
    }

    /// Adds a result that must not exceed its target.
    pub fn at_most(&mut self, name: &str, value: f64, target: f64) {
        self.add(format!("{name}: {value:.2} (target: at most {target})"), value <= target);
    }

    fn add(&mut self, line: String, is_met: bool) {
        println!("{} {line}", if is_met { "met   " } else { "MISSED" });
        if !is_met {
            self.missed.push(line);
        }
    }

    /// Fails if a target was missed.
    pub fn finish(self) -> Result<()> {
        ensure!(self.missed.is_empty(), "missed targets:\n{}", self.missed.join("\n"));
        Ok(())
    }
}
