//! How far the drill is: a bar on a terminal, a line for each fault elsewhere.

use std::{
    io::{IsTerminal, stderr},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressStyle};

use super::Fault;

pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    begun: Instant,
    survived: u64,
}

impl Progress {
    /// Of so many faults, if that is known.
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
        Self { bar, begun: Instant::now(), survived: 0 }
    }

    /// This fault comes next.
    pub(crate) fn begin_fault(&self, fault: Fault) {
        self.bar.iter().for_each(|bar| bar.set_message(fault.description()));
    }

    /// It is over; somebody had to wait for so long.
    pub(crate) fn end_fault(&mut self, fault: Fault, gap: Duration) {
        self.survived += 1;
        match &self.bar {
            Some(bar) => bar.inc(1),
            None => {
                let (at, gap) = (self.begun.elapsed().as_secs(), gap.as_secs_f64());
                eprintln!(
                    "{at:>6} s: {} survived, {}, {gap:.1} s without a commit",
                    self.survived,
                    fault.description()
                );
            }
        }
    }

    pub(crate) fn finish(&self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
