//! Shows the progress of a crash test on stderr: a bar on a terminal, and plain lines elsewhere.
//!
//! A *pass* is one run of the job through its whole input.

use std::{
    cell::Cell,
    io::{IsTerminal, stderr},
};

use indicatif::{ProgressBar, ProgressStyle};

use crate::Pass;

/// Shows the current pass, and how many of the planned kills have been injected.
pub(crate) struct Progress {
    /// `None` if stderr is not a terminal, or if no kills are planned.
    bar: Option<ProgressBar>,
    kills: usize,
    injected: Cell<usize>,
}

impl Progress {
    pub(crate) fn new(kills: usize) -> Self {
        let bar = (kills > 0 && stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new(kills as u64);
            match ProgressStyle::with_template("{bar:40} {pos} of {len} kills survived, {elapsed}, {msg}") {
                Ok(style) => bar.with_style(style),
                Err(_) => bar,
            }
        });
        Self { bar, kills, injected: Cell::new(0) }
    }

    pub(crate) fn begin_pass(&self, pass: &Pass) {
        let number = pass.number;
        let mode = if pass.has_embedded_coordinator() {
            "coordinator inside the job"
        } else {
            "coordinator as its own process"
        };
        match &self.bar {
            Some(bar) => bar.set_message(format!("pass {number}: {mode}")),
            None => eprintln!("pass {number}: {mode}"),
        }
    }

    pub(crate) fn record_kill(&self) {
        let injected = self.injected.get() + 1;
        self.injected.set(injected);
        // Without a bar, a whole run prints about ten lines.
        let kills_per_line = self.kills.div_ceil(10).max(1);
        match &self.bar {
            Some(bar) => bar.inc(1),
            None if injected.is_multiple_of(kills_per_line) => eprintln!("{injected} of {} kills survived", self.kills),
            None => {}
        }
    }

    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
