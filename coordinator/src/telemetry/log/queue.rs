//! A bounded queue of log lines and the thread that writes them: whoever logs never waits for whoever reads.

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

/// How long the thread rests after lines were written. Where much is decided, lines come all the time, and to be woken for each
/// costs more than the line.
const REST: Duration = Duration::from_millis(5);

/// Lines of this process that were dropped.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// How many lines of this process were dropped because nobody took them.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<u8>,
    /// Whether the thread writes, or rests after it: it looks what has come by itself.
    is_writing: bool,
    /// Whether somebody waits until all is written, because the process ends: there is no rest any more.
    is_ending: bool,
    dropped: u64,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    max_bytes: usize,
    format: LogFormat,
}

/// The lines that wait to be written. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct LineQueue(Arc<Shared>);

impl LineQueue {
    /// A queue of at most this many bytes, and a thread that writes what is in it.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(super) fn start(out: impl Write + Send + 'static, max_bytes: usize, format: LogFormat) -> io::Result<Self> {
        let lines = Self(Arc::new(Shared { state: Mutex::default(), changed: Condvar::new(), max_bytes, format }));
        let written = lines.clone();
        thread::Builder::new().name("ratified-log".to_owned()).spawn(move || written.write_all_to(out))?;
        Ok(lines)
    }

    /// How the lines are written.
    pub(super) fn format(&self) -> LogFormat {
        self.0.format
    }

    /// Queues a line; counts it instead if there is no room.
    pub(super) fn push(&self, line: &str) {
        let line = escape::escape_line(line, self.0.format);
        let mut state = self.lock();
        if state.waiting.len().saturating_add(line.len()) > self.0.max_bytes {
            state.dropped += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else {
            // Whoever writes looks again before it sleeps: only the first line has to wake it, and one that makes room scarce.
            let sleeps = state.waiting.is_empty() && !state.is_writing;
            let had_room = self.has_room(&state);
            state.waiting.extend_from_slice(line.as_bytes());
            let wakes = sleeps || (had_room && !self.has_room(&state));
            drop(state);
            if wakes {
                self.0.changed.notify_all();
            }
        }
    }

    /// Queues the last words of the process as they are; there is always room for them.
    pub(super) fn push_exit_message(&self, line: &str) {
        self.lock().waiting.extend_from_slice(line.as_bytes());
        self.0.changed.notify_all();
    }

    /// Waits until everything is written, or this long.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.waiting.is_empty();
        let mut state = self.lock();
        state.is_ending = true;
        self.0.changed.notify_all();
        drop(self.0.changed.wait_timeout_while(state, timeout, is_busy));
    }

    fn has_room(&self, state: &State) -> bool {
        state.waiting.len() < self.0.max_bytes / 2
    }

    fn write_all_to(&self, mut out: impl Write) {
        let mut taken = Vec::new();
        loop {
            {
                let waiting = self.0.changed.wait_while(self.lock(), |state| state.waiting.is_empty());
                let mut state = waiting.unwrap_or_else(PoisonError::into_inner);
                std::mem::swap(&mut state.waiting, &mut taken);
                state.is_writing = true;
            }
            let written = out.write_all(&taken).and_then(|()| out.flush());
            let lost = if written.is_err() { taken.iter().filter(|b| **b == b'\n').count() } else { 0 };
            DROPPED.fetch_add(lost as u64, Ordering::Relaxed);
            taken.clear();
            let dropped = {
                let may_rest = |state: &mut State| !state.is_ending && self.has_room(state);
                let rested = self.0.changed.wait_timeout_while(self.lock(), REST, may_rest);
                let (mut state, _) = rested.unwrap_or_else(PoisonError::into_inner);
                state.is_writing = false;
                self.0.changed.notify_all();
                // Told once it flows again; until then the number goes on growing.
                if written.is_ok() { std::mem::take(&mut state.dropped) } else { 0 }
            };
            if dropped > 0 {
                tracing::warn!(dropped, "log lines were dropped because stderr was blocked");
            }
        }
    }

    // A panic elsewhere leaves whole lines.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Takes nothing until it is told to, then everything.
    struct Held {
        go: mpsc::Receiver<()>,
        is_going: bool,
        began: mpsc::Sender<()>,
        out: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Held {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if !self.is_going {
                self.began.send(()).unwrap();
                self.is_going = self.go.recv().is_ok();
            }
            self.out.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_beyond_the_bound_are_counted_and_nobody_waits() {
        let (go, held) = mpsc::channel();
        let (began, has_begun) = mpsc::channel();
        let out = Arc::new(Mutex::new(Vec::new()));
        let held = Held { go: held, is_going: false, began, out: out.clone() };
        let lines = LineQueue::start(held, 10, LogFormat::Text).unwrap();
        lines.push("one\n");
        has_begun.recv().unwrap();
        // The thread holds the first line and takes no more: ten bytes are room for two of five.
        let before = dropped_lines();
        for line in ["2222\n", "3333\n", "4444\n"] {
            lines.push(line);
        }
        assert_eq!(dropped_lines() - before, 1);
        lines.flush(Duration::ZERO);
        lines.push_exit_message("last\n");
        go.send(()).unwrap();
        lines.flush(Duration::from_secs(60));
        assert_eq!(String::from_utf8(out.lock().unwrap().clone()).unwrap(), "one\n2222\n3333\nlast\n");
    }

    #[test]
    fn what_cannot_be_written_is_counted() {
        struct Gone;
        impl Write for Gone {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let lines = LineQueue::start(Gone, 1024, LogFormat::Text).unwrap();
        let before = dropped_lines();
        lines.push("one\n");
        lines.flush(Duration::from_secs(60));
        assert!(dropped_lines() > before);
    }
}
