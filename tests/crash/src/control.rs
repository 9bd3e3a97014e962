//! The kill points inside a job's process.
//!
//! Parent and child exchange lines. After `arm <point> <n>`, the child blocks at the n-th pass of that point and reports
//! `at <point>`. The parent then kills it or sends `go`. The child exits when its stdin closes, so none outlives a test.

use std::{
    fmt,
    io::{self, BufRead, Write},
    process,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
};

use ratified::{Committed, Point};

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
    go: Condvar,
    observer: Option<Observer>,
}

#[derive(Debug, Default)]
struct State {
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
    /// Obeys the parent at the other end of stdin.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start() -> io::Result<Arc<Self>> {
        Self::default().listen()
    }

    /// Like [`start`](Self::start), but armed from the beginning, and reporting every point to the parent.
    pub(crate) fn start_traced(armed: Option<(String, u32)>) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { armed, is_held: false, is_recovering: true });
        Self { state, ..Self::observed(|point| tell(&Event::Passed(point.to_owned()))) }.listen()
    }

    /// A control without a parent that calls `observer` at each point.
    pub fn observed(observer: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { observer: Some(Box::new(observer)), ..Self::default() }
    }

    fn listen(self) -> io::Result<Arc<Self>> {
        let control = Arc::new(self);
        let obeying = control.clone();
        thread::Builder::new().name("crash-control".to_owned()).spawn(move || {
            for line in io::stdin().lock().lines().map_while(Result::ok) {
                if let Ok(command) = line.parse() {
                    obeying.obey(command);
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

    /// Passes a connector's step. The point's name is `<part>.<variant>`, followed by the variant's `index` if it has one:
    /// `out.Prepare` or `out.Rename.1`.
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
        self.observer.iter().for_each(|observer| observer(&name));
        match &mut state.armed {
            Some((point, left)) if *point == name && *left > 1 => *left -= 1,
            Some((point, _)) if *point == name || point == ANY_POINT => {
                (state.armed, state.is_held) = (None, true);
                tell(&Event::At(name));
                drop(self.until_released(state));
            }
            _ => {}
        }
    }

    /// Reports that the job has reached its end, with one line for the parent.
    pub fn done(&self, words: &str) {
        tell(&Event::Done(words.to_owned()));
    }

    /// Reports that a commit of an earlier process was applied.
    pub(crate) fn replayed(&self, how: Committed) {
        tell(&Event::Replayed(how));
    }

    pub(crate) fn end_recovery(&self) {
        self.lock().is_recovering = false;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn until_released<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.go.wait_while(state, |state| state.is_held).unwrap_or_else(PoisonError::into_inner)
    }

    fn obey(&self, command: Command) {
        match command {
            Command::Arm(point, nth) => self.lock().armed = Some((point, nth)),
            Command::Go => self.lock().is_held = false,
        }
        self.go.notify_all();
    }
}

/// Writes a line to the parent. If the parent is gone, the end of stdin ends this process.
pub(crate) fn tell(event: &Event) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{event}").and_then(|()| out.flush());
}
