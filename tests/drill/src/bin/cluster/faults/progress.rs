//! Shows the progress of the cluster test on stderr: a bar on a terminal, and a line for each fault elsewhere.

use std::{
    io::{IsTerminal, stderr},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};

use super::Fault;

pub(crate) struct Progress {
    /// `None` if stderr is not a terminal.
    bar: Option<ProgressBar>,
    started: Instant,
    survived: u64,
}

impl Progress {
    /// Starts the display. `faults` is the total number of faults, or `None` if only time limits the run.
    pub(crate) fn new(faults: Option<u64>) -> Self {
        let bar = stderr().is_terminal().then(|| {
            let (bar, template) = match faults {
                Some(faults) => (ProgressBar::new(faults), "{bar:40} {pos} of {len} faults survived, {elapsed}, {msg}"),
                None => (ProgressBar::no_length(), "{pos} faults survived, {elapsed}, {msg}"),
            };
            match ProgressStyle::with_template(template) {
                Ok(style) => bar.with_style(style),
                Err(_) => bar,
            }
        });
        Self { bar, started: Instant::now(), survived: 0 }
    }

    /// Shows the fault that is about to be injected.
    pub(crate) fn begin_fault(&self, fault: Fault) {
        if let Some(bar) = &self.bar {
            bar.set_message(fault.description());
        }
    }

    /// Counts a finished fault. `max_latency` is the duration of the slowest commit during it.
    pub(crate) fn end_fault(&mut self, fault: Fault, max_latency: Duration) {
        self.survived += 1;
        match &self.bar {
            Some(bar) => bar.inc(1),
            None => {
                let elapsed = self.started.elapsed().as_secs();
                let seconds = max_latency.as_secs_f64();
                eprintln!(
                    "{elapsed:>6} s: {} survived, {}, {seconds:.1} s without a commit",
                    self.survived,
                    fault.description()
                );
            }
        }
    }

    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
