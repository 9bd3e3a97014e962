//! A Tokio runtime whose clock jumps to the next timer, and whose blocking tasks run in a repeatable order.
//!
//! The SDK encodes state, reads dead letters and asks for confirmation with `spawn_blocking`. Only one thread runs at a
//! time: a blocking thread waits until all async tasks are idle, and they wait until it has ended or is waiting for an
//! answer.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    sync::Notify,
    time::{Instant, advance},
};

use crate::model::world::World;

/// Tokio does not jump to the next timer while a blocking task is unfinished, so the clock then advances in these
/// steps.
const TICK: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Runtime,
    /// One of the new threads may start.
    NewThread,
    /// The thread that has asked may continue with this answer.
    Asker(bool),
    BlockingTask,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Question {
    None,
    Open,
    Answered(bool),
}

struct Threads {
    turn: Turn,
    new: usize,
    question: Question,
}

static THREADS: Mutex<Threads> = Mutex::new(Threads { turn: Turn::Runtime, new: 0, question: Question::None });
static CHANGED: Condvar = Condvar::new();
static IDLE: Notify = Notify::const_new();

fn threads() -> MutexGuard<'static, Threads> {
    THREADS.lock().unwrap()
}

fn pass_turn(turn: Turn) {
    threads().turn = turn;
    CHANGED.notify_all();
}

/// Waits for a turn of this thread, and returns it.
fn take_turn(is_own: impl Fn(Turn) -> bool, next: Turn) -> Turn {
    let mut threads = CHANGED.wait_while(threads(), |threads| !is_own(threads.turn)).unwrap();
    std::mem::replace(&mut threads.turn, next)
}

/// Blocks a blocking task until [`answer`] is called, while the simulation continues.
pub(super) fn ask() -> bool {
    threads().question = Question::Open;
    pass_turn(Turn::Runtime);
    take_turn(|turn| matches!(turn, Turn::Asker(_)), Turn::BlockingTask) == Turn::Asker(true)
}

/// Does nothing unless a question is open.
pub(super) fn answer(is_yes: bool) {
    let mut threads = threads();
    if threads.question == Question::Open {
        threads.question = Question::Answered(is_yes);
    }
}

fn next_blocking_turn() -> Option<Turn> {
    let mut threads = threads();
    if let Question::Answered(is_yes) = threads.question {
        threads.question = Question::None;
        return Some(Turn::Asker(is_yes));
    }
    threads.new = threads.new.checked_sub(1)?;
    Some(Turn::NewThread)
}

fn run_blocking_tasks() {
    while let Some(turn) = next_blocking_turn() {
        pass_turn(turn);
        take_turn(|turn| turn == Turn::Runtime, Turn::Runtime);
    }
    if threads().question == Question::Open {
        IDLE.notify_one();
    }
}

async fn tick_during_questions(world: World) {
    loop {
        IDLE.notified().await;
        world.set_now_ms(world.now_ms() + TICK.as_millis() as u64);
        advance(TICK).await;
    }
}

pub(super) struct Executor {
    runtime: Runtime,
    world: Arc<OnceLock<World>>,
}

impl Executor {
    /// The thread's clocks must already be simulated.
    pub(super) fn new() -> Self {
        let start = Instant::now();
        let world = Arc::<OnceLock<World>>::default();
        let observer = world.clone();
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .thread_keep_alive(Duration::ZERO)
            // This is the only callback that runs on the spawning thread.
            .thread_name_fn(|| {
                threads().new += 1;
                "blocking".to_owned()
            })
            .on_thread_start(|| {
                take_turn(|turn| turn == Turn::NewThread, Turn::BlockingTask);
            })
            .on_thread_stop(|| pass_turn(Turn::Runtime))
            .on_thread_park(run_blocking_tasks)
            .on_thread_unpark(move || observer.wait().set_now_ms(start.elapsed().as_millis() as u64))
            .build()
            .expect("a runtime");
        Self { runtime, world }
    }

    pub(super) fn run<T>(self, world: World, work: impl Future<Output = T>) -> T {
        self.runtime.spawn(tick_during_questions(self.world.get_or_init(|| world).clone()));
        let result = self.runtime.block_on(work);
        self.runtime.shutdown_background();
        result
    }
}
