//! The two threads of the writer, which take turns: one takes what comes and steps it until it has a batch, which it writes
//! and syncs itself; the other has the turns meanwhile. No batch is handed from one to the other, and a lone caller waits
//! for neither.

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

const THREADS: [&str; 2] = ["ratified-turn-0", "ratified-turn-1"];

/// What a thread says when it ends as the first.
type Said = Result<WriterExit, Box<dyn Any + Send>>;

struct Shared {
    writer: Mutex<Writer>,
    inbox: Arc<Inbox>,
}

/// A writer that serves.
pub(crate) struct WriterThreads(mpsc::Receiver<Said>);

impl WriterThreads {
    /// Starts the threads.
    ///
    /// # Errors
    /// One cannot be started.
    pub(crate) fn start(writer: Writer) -> io::Result<Self> {
        let shared = Arc::new(Shared { inbox: writer.inbox(), writer: Mutex::new(writer) });
        let (say, said) = mpsc::channel();
        for name in THREADS {
            let (works, say) = (shared.clone(), say.clone());
            let started = thread::Builder::new().name(name.to_owned()).spawn(move || works.run(&say));
            // One alone would not notice a sync that does not end.
            started.inspect_err(|_| shared.inbox.close(Code::StorageUnavailable))?;
        }
        Ok(Self(said))
    }

    /// Waits until it was told to stop or the store has failed. Everybody is answered by then, and the store is free, but
    /// for a sync that did not end: that is not waited for.
    pub(crate) fn wait(self) -> WriterExit {
        match self.0.recv() {
            Ok(Ok(ended)) => ended,
            Ok(Err(panicked)) => resume_unwind(panicked),
            Err(_) => WriterExit::Failed(StoreError::indeterminate("write", "the writer threads have exited")),
        }
    }
}

impl Shared {
    fn run(&self, say: &mpsc::Sender<Said>) {
        match catch_unwind(AssertUnwindSafe(|| self.work())) {
            Ok(Some(ended)) => drop(say.send(Ok(ended))),
            Ok(None) => {}
            Err(panicked) => drop(say.send(Err(panicked))),
        }
        // The other one may sleep.
        self.inbox.wake_writer();
    }

    fn work(&self) -> Option<WriterExit> {
        let mut next = self.with(Writer::run_turn)?;
        loop {
            next = match next {
                NextAction::Sleep(room, patience) => {
                    self.inbox.sleep(room, patience);
                    self.with(Writer::run_turn)?
                }
                NextAction::Sync(job) => self.sync(job)?,
                NextAction::WakeOtherAndSync(job) => {
                    self.inbox.wake_writer();
                    self.sync(job)?
                }
                NextAction::Exit(ended) => return ended,
            };
        }
    }

    fn sync(&self, job: StoreJob) -> Option<NextAction> {
        self.inbox.hand_off();
        let synced = job.run();
        self.with(|writer| writer.on_job_done(synced))
    }

    /// Nothing if the other thread panicked, which says so.
    fn with(&self, act: impl FnOnce(&mut Writer) -> NextAction) -> Option<NextAction> {
        self.writer.lock().ok().map(|mut writer| act(&mut writer))
    }
}
