//! Counts and times the program's work, for `compare-sqlx`.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

static HANDLER_CALLS: AtomicU64 = AtomicU64::new(0);
static BEGAN_AT: OnceLock<Instant> = OnceLock::new();

/// The program has its first record, so its startup is over.
pub(crate) fn begin() {
    BEGAN_AT.get_or_init(Instant::now);
}

pub(crate) fn count_call() {
    begin();
    HANDLER_CALLS.fetch_add(1, Relaxed);
}

/// Prints the commits, the handler calls and the seconds since the first record. A loop counts only the seconds.
pub(crate) fn print(commits: u64) {
    let seconds = BEGAN_AT.get().map(Instant::elapsed).unwrap_or_default().as_secs_f64();
    println!("{commits} {} {seconds}", HANDLER_CALLS.load(Relaxed));
}
