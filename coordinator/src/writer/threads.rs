//! The two threads that run the [`Writer`], which applies requests to the state machine and writes their changes to the
//! store in batches. They share it under one lock.
//!
//! One thread applies requests until it has a batch, and then writes and syncs that batch itself, without the lock.
//! Meanwhile the other thread applies new requests. A batch never passes between threads, so a lone request does not
//! wait for a thread switch.
//!
//! The thread that is not syncing also times the sync. If that exceeds `storage_timeout_ms`, it ends the writer with an
//! error, which the blocked thread cannot do itself.
//!
//! Each thread repeats two steps. It runs a *turn*, one call of the writer under its lock. It then releases the lock
//! and takes the [`NextAction`] that the turn returned: sync a batch, sleep on the request queue (the inbox), or exit.

use std::{
    any::Any,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex, mpsc},
    thread,
};

use ratified_protocol::Code;

use super::{
    driver::{NextAction, StoreJob, Writer, WriterExit},
    inbox::Inbox,
};
use crate::store::StoreError;

const THREAD_NAMES: [&str; 2] = ["ratified-turn-0", "ratified-turn-1"];

/// Why the writer ended, or the payload of a thread's panic.
type ThreadExit = Result<WriterExit, Box<dyn Any + Send>>;

/// The state of both threads. The inbox is also here, so that a thread can sleep on it without the writer's lock.
struct Shared {
    writer: Mutex<Writer>,
    inbox: Arc<Inbox>,
}

pub(crate) struct WriterThreads(mpsc::Receiver<ThreadExit>);

impl WriterThreads {
    /// Starts both threads. If one cannot be spawned, the inbox is closed.
    pub(crate) fn start(writer: Writer) -> io::Result<Self> {
        let shared = Arc::new(Shared { inbox: writer.inbox(), writer: Mutex::new(writer) });
        let (exit_sender, exit_receiver) = mpsc::channel();
        for name in THREAD_NAMES {
            let thread_shared = shared.clone();
            let exit_sender = exit_sender.clone();
            let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || thread_shared.run(&exit_sender));
            if let Err(error) = spawned {
                // Stop a thread that has already started. Without a second one, nothing would time its syncs.
                shared.inbox.close(Code::StorageUnavailable);
                return Err(error);
            }
        }
        Ok(Self(exit_receiver))
    }

    /// Blocks until the inbox is closed or the store fails. By then every request has its response, and the store is
    /// released. The exception is a sync that hangs: it keeps the store, and this does not wait for it.
    pub(crate) fn wait(self) -> WriterExit {
        match self.0.recv() {
            Ok(Ok(exit)) => exit,
            Ok(Err(panic)) => resume_unwind(panic),
            Err(_) => WriterExit::Failed(StoreError::indeterminate("write", "the writer threads have exited")),
        }
    }
}

impl Shared {
    /// Runs one thread, and reports its panic or the reason for which it ended the writer.
    fn run(&self, exit_sender: &mpsc::Sender<ThreadExit>) {
        match catch_unwind(AssertUnwindSafe(|| self.run_turns())) {
            Ok(Some(exit)) => drop(exit_sender.send(Ok(exit))),
            Ok(None) => {}
            Err(panic) => drop(exit_sender.send(Err(panic))),
        }
        // The other thread may be asleep, and must exit too.
        self.inbox.wake_writer();
    }

    /// Runs turns until the writer ends. Returns `None` if the other thread ended it or panicked.
    fn run_turns(&self) -> Option<WriterExit> {
        let mut next = self.with_writer(Writer::run_turn)?;
        loop {
            next = match next {
                NextAction::Sleep(batch_capacity, timeout) => {
                    self.inbox.sleep(batch_capacity, timeout);
                    self.with_writer(Writer::run_turn)?
                }
                NextAction::Sync(job) => self.run_job(job)?,
                NextAction::WakeOtherAndSync(job) => {
                    self.inbox.wake_writer();
                    self.run_job(job)?
                }
                NextAction::Exit(exit) => return exit,
            };
        }
    }

    /// Syncs a batch or checks ownership of the store, without the writer's lock, and then reports the result in a
    /// turn. The other thread handles the inbox meanwhile.
    fn run_job(&self, job: StoreJob) -> Option<NextAction> {
        self.inbox.hand_off();
        let store_and_result = job.run();
        self.with_writer(|writer| writer.on_job_done(store_and_result))
    }

    /// Runs `turn` under the writer's lock. Returns `None` if the other thread poisoned the lock. That thread reports
    /// its own panic.
    fn with_writer(&self, turn: impl FnOnce(&mut Writer) -> NextAction) -> Option<NextAction> {
        let mut writer = self.writer.lock().ok()?;
        Some(turn(&mut writer))
    }
}
