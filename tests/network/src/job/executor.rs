//! A Tokio runtime whose clock jumps to the next timer, and whose blocking tasks run in a repeatable order.
//!
//! The SDK encodes state and reads dead letters with `spawn_blocking`. That thread waits here until all async tasks are idle,
//! and they wait until it has ended.

use std::{
    sync::{Condvar, Mutex},
    time::Duration,
};

use tokio::{runtime::Builder, time::Instant};

use crate::world::World;

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlockingThread {
    Absent,
    Waiting,
    Running,
}

static THREAD: Mutex<BlockingThread> = Mutex::new(BlockingThread::Absent);
static CHANGED: Condvar = Condvar::new();

fn set(state: BlockingThread) {
    *THREAD.lock().unwrap() = state;
    CHANGED.notify_all();
}

fn wait_for(state: BlockingThread) {
    drop(CHANGED.wait_while(THREAD.lock().unwrap(), |present| *present != state));
}

fn run_blocking_tasks() {
    if *THREAD.lock().unwrap() == BlockingThread::Waiting {
        set(BlockingThread::Running);
        wait_for(BlockingThread::Absent);
    }
}

/// The thread's clocks must already be simulated.
pub(super) fn run<T>(world: World, work: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .max_blocking_threads(1)
        .thread_keep_alive(Duration::ZERO)
        // This is the only callback that runs on the spawning thread.
        .thread_name_fn(|| {
            set(BlockingThread::Waiting);
            "blocking".to_owned()
        })
        .on_thread_start(|| wait_for(BlockingThread::Running))
        .on_thread_stop(|| set(BlockingThread::Absent))
        .on_thread_park(run_blocking_tasks)
        .on_thread_unpark(move || world.set_now_ms(start.elapsed().as_millis() as u64))
        .build()
        .expect("a runtime");
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}
