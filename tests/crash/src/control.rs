//! The kill points inside a job's process. A point is a named step of the job, at which the parent can hold it.
//!
//! Parent and child exchange lines. After `arm <point> <n>`, the child blocks at the n-th pass of that point and
//! reports `at <point>`. The parent then kills it or sends `go`. The child exits when its stdin closes, so it never
//! outlives a test.

use std::{
    fmt,
    io::{self, BufRead, Write},
    process,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
};

use ratified::{Committed, spi::Point};

use crate::{
    message::{Command, Event},
    point::KillPoint,
};

/// The prefix of the points that a traced job passes before it begins its first transaction.
pub const RECOVERY: &str = "recovery:";
/// Arms the next point, whatever its name.
pub const ANY_POINT: &str = "*";
/// The exit code of a child whose parent is gone.
const ORPHANED: i32 = 4;

type Observer = Box<dyn Fn(&str) + Send + Sync>;

/// Blocks a job at the point that its parent has chosen. The default has no parent and never blocks.
#[derive(Default)]
pub struct Control {
    state: Mutex<State>,
    released: Condvar,
    observer: Option<Observer>,
}

#[derive(Debug, Default)]
struct State {
    /// The point at which to block, and the number of passes until then.
    armed: Option<(String, u32)>,
    is_held: bool,
    is_recovering: bool,
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Control").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Control {
    /// Starts a thread that applies the parent's commands from stdin.
    pub fn start() -> io::Result<Arc<Self>> {
        Self::default().listen()
    }

    /// Like [`start`](Self::start), but armed from the beginning, and reporting every point to the parent.
    pub(crate) fn start_traced(armed: Option<(String, u32)>) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { armed, is_held: false, is_recovering: true });
        Self { state, ..Self::observed(|point| send_to_parent(&Event::Passed(point.to_owned()))) }.listen()
    }

    /// A control without a parent that calls `observer` at each point.
    pub fn observed(observer: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { observer: Some(Box::new(observer)), ..Self::default() }
    }

    fn listen(self) -> io::Result<Arc<Self>> {
        let control = Arc::new(self);
        let listener = control.clone();
        thread::Builder::new().name("crash-control".to_owned()).spawn(move || {
            for line in io::stdin().lock().lines().map_while(Result::ok) {
                if let Ok(command) = line.parse() {
                    listener.apply(command);
                }
            }
            process::exit(ORPHANED);
        })?;
        Ok(control)
    }

    /// Passes a point of the runtime.
    pub fn point(&self, point: Point) {
        if let Some(point) = KillPoint::from_point(point) {
            self.pass(point);
        }
    }

    /// Passes a point of the job's own.
    pub fn pass(&self, passed: KillPoint) {
        self.pass_named(passed.word);
    }

    /// Passes a connector's step. The point's name is `<part>.<variant>`, followed by the variant's `index` if it has
    /// one: `out.Prepare` or `out.Rename.1`.
    pub fn step(&self, part: &str, step: impl fmt::Debug) {
        let text = format!("{step:?}");
        let word = |text: &str| text.chars().take_while(char::is_ascii_alphanumeric).collect::<String>();
        let index = text.split_once(" index: ").map(|(_, rest)| format!(".{}", word(rest)));
        self.pass_named(&format!("{part}.{}{}", word(&text), index.unwrap_or_default()));
    }

    /// Passes the point of this name, which must not contain white space.
    pub fn pass_named(&self, name: &str) {
        let mut state = self.lock();
        if self.observer.is_some() {
            // Other threads stop too, so that the trace shows exactly how far a held job is.
            state = self.until_released(state);
        }
        let name = format!("{}{name}", if state.is_recovering { RECOVERY } else { "" });
        if let Some(observer) = &self.observer {
            observer(&name);
        }
        match &mut state.armed {
            Some((point, left)) if *point == name && *left > 1 => *left -= 1,
            Some((point, _)) if *point == name || point == ANY_POINT => {
                state.armed = None;
                state.is_held = true;
                send_to_parent(&Event::At(name));
                drop(self.until_released(state));
            }
            _ => {}
        }
    }

    /// Reports that the job has reached its end, with one line for the parent.
    pub fn done(&self, summary: &str) {
        send_to_parent(&Event::Done(summary.to_owned()));
    }

    /// Reports that a commit of an earlier process was applied.
    pub(crate) fn replayed(&self, result: Committed) {
        send_to_parent(&Event::Replayed(result));
    }

    pub(crate) fn end_recovery(&self) {
        self.lock().is_recovering = false;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn until_released<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.released.wait_while(state, |state| state.is_held).unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, command: Command) {
        match command {
            Command::Arm(point, nth) => self.lock().armed = Some((point, nth)),
            Command::Go => self.lock().is_held = false,
        }
        self.released.notify_all();
    }
}

/// Writes a line to the parent. If the parent is gone, the end of stdin ends this process.
pub(crate) fn send_to_parent(event: &Event) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{event}").and_then(|()| out.flush());
}
