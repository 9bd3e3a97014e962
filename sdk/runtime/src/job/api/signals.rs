//! Stops jobs on SIGTERM and SIGINT.
//!
//! A signal handler cannot be removed. One thread therefore listens for the rest of the process, and exits in place of
//! the default action when no job is running.

use std::{
    io,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use futures_util::{Stream, StreamExt, stream};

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
    let (jobs, job) = (jobs.get_or_insert_default(), Arc::new(Registration { stop, was_signalled: false.into() }));
    jobs.retain(|job| job.strong_count() > 0);
    jobs.push(Arc::downgrade(&job));
    Ok(job)
}

fn start_listener() -> io::Result<()> {
    let (started, result) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("ratified-signals".to_owned()).spawn(move || {
        let listened = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            let signals = runtime.block_on(async { signal_numbers() })?;
            let _ = started.send(Ok(()));
            runtime.block_on(listen(signals));
            Ok(())
        });
        let _ = started.send(listened);
    })?;
    result.recv().map_err(io::Error::other)?
}

async fn listen(mut signals: impl Stream<Item = i32> + Unpin) {
    let mut handled_at: Option<Instant> = None;
    while let Some(number) = signals.next().await {
        let jobs = JOBS.lock().unwrap_or_else(PoisonError::into_inner);
        for job in jobs.iter().flatten().filter_map(Weak::upgrade).filter(|job| !job.was_signalled.swap(true, SeqCst)) {
            job.stop.stop();
            handled_at = Some(Instant::now());
        }
        if handled_at.is_none_or(|at| at.elapsed() >= DUPLICATE_WINDOW) {
            std::process::exit(128 + number);
        }
    }
}

#[cfg(unix)]
fn signal_numbers() -> io::Result<impl Stream<Item = i32> + Unpin> {
    use tokio::signal::unix::{SignalKind, signal};

    let numbers = |kind: SignalKind| {
        let mut signal = signal(kind)?;
        io::Result::Ok(stream::poll_fn(move |context| signal.poll_recv(context)).map(move |()| kind.as_raw_value()))
    };
    Ok(stream::select(numbers(SignalKind::terminate())?, numbers(SignalKind::interrupt())?))
}

#[cfg(windows)]
fn signal_numbers() -> io::Result<impl Stream<Item = i32> + Unpin> {
    let mut signal = tokio::signal::windows::ctrl_c()?;
    Ok(stream::poll_fn(move |context| signal.poll_recv(context)).map(|()| 2))
}
