//! Stops jobs on SIGTERM and SIGINT.
//!
//! One thread listens for the rest of the process. When no job is running, it leaves a signal to the program's own
//! handler, or exits in place of the default action if there is none.

mod handler;

use std::{
    io::{self, Read},
    os::unix::net::UnixStream,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use crate::job::StopHandle;

/// Wrappers such as `timeout` deliver one signal twice: to the process and to its group.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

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
        start_listener()?;
    }
    let jobs = jobs.get_or_insert_default();
    let job = Arc::new(Registration { stop, was_signalled: false.into() });
    jobs.retain(|job| job.strong_count() > 0);
    jobs.push(Arc::downgrade(&job));
    Ok(job)
}

fn start_listener() -> io::Result<()> {
    let (sender, receiver) = UnixStream::pair()?;
    std::thread::Builder::new().name("ratified-signals".to_owned()).spawn(move || listen(receiver))?;
    handler::install(sender)
}

fn listen(mut signals: UnixStream) {
    let mut handled_at: Option<Instant> = None;
    let mut number = [0];
    while signals.read_exact(&mut number).is_ok() {
        let signal = i32::from(u8::from_ne_bytes(number));
        let jobs = JOBS.lock().unwrap_or_else(PoisonError::into_inner);
        let running: Vec<_> = jobs.iter().flatten().filter_map(Weak::upgrade).collect();
        for job in running.iter().filter(|job| !job.was_signalled.swap(true, SeqCst)) {
            job.stop.stop();
            handled_at = Some(Instant::now());
        }
        let is_for_the_program = running.is_empty() && handler::is_shared(signal);
        if !is_for_the_program && handled_at.is_none_or(|at| at.elapsed() >= DUPLICATE_WINDOW) {
            std::process::exit(128 + signal);
        }
    }
}
