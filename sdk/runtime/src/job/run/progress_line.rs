//! The line on which `run_cli` shows a job's progress.

use std::{
    io::{IsTerminal as _, Write as _, stderr},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::job::Progress;

const PERIOD: Duration = Duration::from_millis(200);
const ERASE: &str = "\r\x1b[K";

/// The sum of a job's splits. It erases itself when it is dropped.
pub(super) struct ProgressLine {
    started_at: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sum: Progress,
    splits: usize,
    drawn_at: Option<Instant>,
}

impl ProgressLine {
    /// `None` unless stderr is a terminal.
    pub(super) fn on_terminal() -> Option<Self> {
        stderr().is_terminal().then(|| Self { started_at: Instant::now(), state: Mutex::default() })
    }

    /// Replaces a split's `earlier` report, which is `None` at first.
    pub(super) fn update(&self, earlier: Option<&Progress>, progress: &Progress) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.splits += usize::from(earlier.is_none());
        let State { sum, splits, drawn_at } = &mut *state;
        let total = |count: fn(&Progress) -> u64| count(sum) + count(progress) - earlier.map_or(0, count);
        *sum = Progress {
            rows_in: total(|progress| progress.rows_in),
            rows_out: total(|progress| progress.rows_out),
            dead_letters: total(|progress| progress.dead_letters),
            ..Progress::default()
        };
        if drawn_at.is_none_or(|at| at.elapsed() >= PERIOD) {
            *drawn_at = Some(Instant::now());
            let text = describe(sum, progress.fraction().filter(|_| *splits == 1), self.started_at.elapsed());
            // The cursor returns to the start of the line, so that a warning overwrites it.
            let _ = write!(stderr(), "{ERASE}{text}\r");
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        let _ = write!(stderr(), "{ERASE}");
    }
}

fn describe(sum: &Progress, fraction: Option<f64>, elapsed: Duration) -> String {
    let Progress { rows_in, rows_out, dead_letters, .. } = sum;
    let percent = fraction.map(|fraction| format!("{:.0}%: ", (fraction * 100.0).floor())).unwrap_or_default();
    let letters = format!("{dead_letters} dead letter{}", if *dead_letters == 1 { "" } else { "s" });
    format!("{percent}{rows_in} read, {rows_out} written, {letters} in {} s", elapsed.as_secs())
}
