//! A bounded queue of log lines, and the thread that writes them to stderr.
//!
//! A thread that logs never waits for the reader of stderr. If the queue is full, its line is dropped and counted.

use std::{
    io::{self, Write},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use super::escape::{self, LogFormat};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::log::lines";

/// How long the log thread pauses after a write, so that lines accumulate. Under load, lines arrive constantly, and
/// waking the thread for each would cost more than the line itself.
const LINGER: Duration = Duration::from_millis(5);

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Returns how many lines this process has dropped, because the queue was full or a write failed.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

#[derive(Debug, Default)]
struct State {
    /// The queued lines, concatenated.
    buffer: Vec<u8>,
    /// Whether the log thread is writing, or pausing for `LINGER`. It will then check the buffer without being woken.
    is_writing: bool,
    /// Whether a flush was requested because the process is exiting. The log thread then stops lingering.
    is_flushing: bool,
    /// The number of lines that were dropped from a full queue since the last warning about it.
    unreported_drops: u64,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Wakes both the log thread and callers of `flush`.
    changed: Condvar,
    max_bytes: usize,
    format: LogFormat,
}

/// A handle to the queue of log lines. Clones share the queue.
#[derive(Debug, Clone)]
pub(super) struct LineQueue(Arc<Shared>);

impl LineQueue {
    /// Creates a queue of at most `max_bytes`, and starts the log thread, which writes the queued lines to `out`.
    pub(super) fn start(out: impl Write + Send + 'static, max_bytes: usize, format: LogFormat) -> io::Result<Self> {
        let queue = Self(Arc::new(Shared { state: Mutex::default(), changed: Condvar::new(), max_bytes, format }));
        let thread_queue = queue.clone();
        thread::Builder::new().name("ratified-log".to_owned()).spawn(move || thread_queue.write_forever(out))?;
        Ok(queue)
    }

    pub(super) fn format(&self) -> LogFormat {
        self.0.format
    }

    /// Escapes and queues a line. If it does not fit, it is dropped and counted.
    pub(super) fn push(&self, line: &str) {
        let line = escape::escape_line(line, self.0.format);
        let mut state = self.lock();
        if state.buffer.len().saturating_add(line.len()) > self.0.max_bytes {
            state.unreported_drops += 1;
            DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let is_thread_idle = state.buffer.is_empty() && !state.is_writing;
        let was_below_half = self.is_below_half_full(&state);
        state.buffer.extend_from_slice(line.as_bytes());
        let has_reached_half = was_below_half && !self.is_below_half_full(&state);
        drop(state);
        // A busy log thread checks the buffer again before it sleeps. So wake it only if it is idle, or to end its
        // lingering before the queue overflows.
        if is_thread_idle || has_reached_half {
            self.0.changed.notify_all();
        }
    }

    /// Queues an exit message, which is already escaped. It is never dropped, even if the queue is full.
    pub(super) fn push_exit_message(&self, line: &str) {
        self.lock().buffer.extend_from_slice(line.as_bytes());
        self.0.changed.notify_all();
    }

    /// Waits until all queued lines are written, or until `timeout` has passed.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.buffer.is_empty();
        let mut state = self.lock();
        state.is_flushing = true;
        self.0.changed.notify_all();
        drop(self.0.changed.wait_timeout_while(state, timeout, is_busy));
    }

    fn is_below_half_full(&self, state: &State) -> bool {
        state.buffer.len() < self.0.max_bytes / 2
    }

    /// Runs the log thread: takes all queued lines, writes them without holding the lock, lingers, and repeats.
    fn write_forever(&self, mut out: impl Write) {
        let mut batch = Vec::new();
        loop {
            {
                let woken = self.0.changed.wait_while(self.lock(), |state| state.buffer.is_empty());
                let mut state = woken.unwrap_or_else(PoisonError::into_inner);
                std::mem::swap(&mut state.buffer, &mut batch);
                state.is_writing = true;
            }
            let written = out.write_all(&batch).and_then(|()| out.flush());
            if written.is_err() {
                let lost_lines = batch.iter().filter(|byte| **byte == b'\n').count();
                DROPPED_LINES.fetch_add(lost_lines as u64, Ordering::Relaxed);
            }
            batch.clear();
            let dropped = {
                let may_linger = |state: &mut State| !state.is_flushing && self.is_below_half_full(state);
                let woken = self.0.changed.wait_timeout_while(self.lock(), LINGER, may_linger);
                let (mut state, _) = woken.unwrap_or_else(PoisonError::into_inner);
                state.is_writing = false;
                self.0.changed.notify_all();
                // Report drops only after a successful write. Until then, the count keeps growing.
                if written.is_ok() { std::mem::take(&mut state.unreported_drops) } else { 0 }
            };
            // The warning is itself queued, so the lock must be released first.
            if dropped > 0 {
                tracing::warn!(target: LOG_TARGET, dropped, "log lines were dropped because stderr was blocked");
            }
        }
    }

    /// Locks the state. Poisoning is ignored, because a panic cannot leave a partial line.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// An output that signals `write_started` at its first write, and blocks until it receives `unblock`.
    struct BlockedOutput {
        unblock: mpsc::Receiver<()>,
        is_unblocked: bool,
        write_started: mpsc::Sender<()>,
        out: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for BlockedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if !self.is_unblocked {
                self.write_started.send(()).unwrap();
                self.is_unblocked = self.unblock.recv().is_ok();
            }
            self.out.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn full_queue_drops_and_counts_lines_without_blocking() {
        let (unblock_sender, unblock) = mpsc::channel();
        let (write_started, write_started_receiver) = mpsc::channel();
        let out = Arc::new(Mutex::new(Vec::new()));
        let blocked = BlockedOutput { unblock, is_unblocked: false, write_started, out: out.clone() };
        let queue = LineQueue::start(blocked, 10, LogFormat::Text).unwrap();
        queue.push("one\n");
        write_started_receiver.recv().unwrap();
        // The log thread is blocked on the first line. The queue's ten bytes hold two of these five-byte lines.
        let before = dropped_lines();
        for line in ["2222\n", "3333\n", "4444\n"] {
            queue.push(line);
        }
        assert_eq!(dropped_lines() - before, 1);
        // A flush must return at its timeout although the output is still blocked.
        queue.flush(Duration::ZERO);
        queue.push_exit_message("last\n");
        unblock_sender.send(()).unwrap();
        queue.flush(Duration::from_secs(60));
        assert_eq!(String::from_utf8(out.lock().unwrap().clone()).unwrap(), "one\n2222\n3333\nlast\n");
    }

    #[test]
    fn lines_of_a_failed_write_count_as_dropped() {
        struct BrokenPipeOutput;
        impl Write for BrokenPipeOutput {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let queue = LineQueue::start(BrokenPipeOutput, 1024, LogFormat::Text).unwrap();
        let before = dropped_lines();
        queue.push("one\n");
        queue.flush(Duration::from_secs(60));
        assert!(dropped_lines() > before);
    }
}
