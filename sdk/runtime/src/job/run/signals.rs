//! Stops jobs on SIGTERM and SIGINT.
//!
//! One thread listens for the rest of the process, because a handler cannot be removed again. When no job is running,
//! it exits in place of the signal's default action.

use std::{
    io::{self, Write as _},
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use signal_hook::{
    consts::{SIGINT, SIGTERM},
    iterator::Signals,
};

use crate::job::StopHandle;

/// Wrappers such as `timeout` deliver one signal twice: to the process and to its group.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

const NO_JOB: &str = "exiting on a signal, because no job is running. If the program handles signals itself, call \
    .stop_on_signals(false) on each job";

/// `None` until the listener runs.
static JOBS: Mutex<Option<Vec<Weak<Registration>>>> = Mutex::new(None);

/// Signals stop the job until this value is dropped.
pub(super) struct Registration {
    stop: StopHandle,
    was_signalled: AtomicBool,
}

impl Registration {
    pub(super) fn was_signalled(&self) -> bool {
        self.was_signalled.load(SeqCst)
    }
}

pub(super) fn register(stop: StopHandle) -> io::Result<Arc<Registration>> {
    let mut jobs = JOBS.lock().unwrap_or_else(PoisonError::into_inner);
    if jobs.is_none() {
        let signals = Signals::new([SIGTERM, SIGINT])?;
        std::thread::Builder::new().name("ratified-signals".to_owned()).spawn(move || listen(signals))?;
    }
    let jobs = jobs.get_or_insert_default();
    let job = Arc::new(Registration { stop, was_signalled: false.into() });
    jobs.retain(|job| job.strong_count() > 0);
    jobs.push(Arc::downgrade(&job));
    Ok(job)
}

fn listen(mut signals: Signals) {
    let mut handled_at: Option<Instant> = None;
    for signal in &mut signals {
        let jobs = JOBS.lock().unwrap_or_else(PoisonError::into_inner);
        let running: Vec<_> = jobs.iter().flatten().filter_map(Weak::upgrade).collect();
        for job in running.iter().filter(|job| !job.was_signalled.swap(true, SeqCst)) {
            job.stop.stop();
            handled_at = Some(Instant::now());
        }
        if handled_at.is_some_and(|at| at.elapsed() < DUPLICATE_WINDOW) {
            continue;
        }
        if running.is_empty() {
            // Not a log event, because the program's subscriber may not write it before the exit.
            let _ = writeln!(io::stderr(), "{NO_JOB}");
        }
        std::process::exit(128 + signal);
    }
}
