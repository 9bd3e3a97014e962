//! The system's clocks, replaced by the simulated time on the thread of a run.
//!
//! Turmoil, the network simulator, controls only tokio's clock, so this file overrides the C library's `clock_gettime`.
//! Otherwise two runs of one random seed would differ: transaction ids contain the wall clock, and `Uuid::now_v7` draws
//! more random bytes when the millisecond has changed.

use std::cell::Cell;

/// The wall clock at the start of every run, in milliseconds since 1970.
pub const START_UNIX_MS: u64 = 1_700_000_000_000;

thread_local! {
    /// `None` on threads that use the real clocks.
    static ELAPSED_MS: Cell<Option<u64>> = const { Cell::new(None) };
    /// How far each reading advances the clock. It is 0 outside `with_racing_clock`.
    static MS_PER_READING: Cell<u64> = const { Cell::new(0) };
}

/// Sets this thread's clocks to `elapsed_ms` after the start of the run. They stay there until the next call.
pub fn set_thread_time(elapsed_ms: u64) {
    ELAPSED_MS.set(Some(elapsed_ms));
}

/// Runs `work` under a clock that advances at each reading, so that a loop which waits for real time ends at once.
pub fn with_racing_clock<T>(work: impl FnOnce() -> T) -> T {
    let before = ELAPSED_MS.replace(Some(0));
    MS_PER_READING.set(10);
    let result = work();
    MS_PER_READING.set(0);
    ELAPSED_MS.set(before);
    result
}

fn simulated_time(clock: libc::clockid_t) -> Option<libc::timespec> {
    let start_ms = if matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE) { START_UNIX_MS } else { 0 };
    let elapsed_ms = ELAPSED_MS.get()?;
    ELAPSED_MS.set(Some(elapsed_ms + MS_PER_READING.get()));
    let now_ms = start_ms + elapsed_ms;
    Some(libc::timespec { tv_sec: (now_ms / 1000) as _, tv_nsec: (now_ms % 1000 * 1_000_000) as _ })
}

/// Replaces the C library's function, which `SystemTime` and `Instant` call.
///
/// # Safety
/// `time` must be valid for writing.
#[allow(unsafe_code, reason = "the standard library has no safe way to replace its clocks")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let Some(now) = simulated_time(clock) else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    };
    // SAFETY: the caller guarantees that `time` is valid for writing.
    unsafe { time.write(now) };
    0
}
