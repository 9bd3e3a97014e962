//! Another program that writes to the table and maintains it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use ratified_servers::table_tool::TableTool;
use serde_json::json;

use super::Address;
use crate::{DrillError, of_subject};

const MIN_PAUSE: Duration = Duration::from_millis(300);

pub(super) struct ForeignTable {
    pub(super) tool: TableTool,
    appends: AtomicI64,
}

impl ForeignTable {
    fn append(&self) {
        let number = self.appends.fetch_add(1, Ordering::Relaxed) + 1;
        self.tool.call("append", json!([[{"id": -number}]]));
    }

    /// The appended rows as the readers print them.
    pub(super) fn foreign_lines(&self) -> Vec<String> {
        (1..=self.appends.load(Ordering::Relaxed)).map(|number| format!("-{number},None,None,None,None")).collect()
    }
}

pub(super) struct ForeignWriter {
    table: Arc<ForeignTable>,
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl ForeignWriter {
    pub(super) fn start(format: &str, address: &Address) -> Self {
        let table =
            Arc::new(ForeignTable { tool: TableTool::start(format, json!(address)), appends: AtomicI64::new(0) });
        let (shared, (running, stopped)) = (table.clone(), mpsc::channel());
        let thread = thread::spawn(move || {
            let mut pause = MIN_PAUSE;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let start = Instant::now();
                shared.append();
                // On a slow machine, a fixed pause would starve the job.
                pause = MIN_PAUSE + 4 * start.elapsed();
            }
        });
        Self { table, running, thread }
    }

    /// Cleanup has no minimum file age here, so an append first invalidates any request that the dead job left in flight.
    pub(super) fn maintain(&self) {
        self.table.append();
        self.table.tool.call("maintain", json!([]));
    }

    pub(super) fn stop(self) -> Result<Arc<ForeignTable>, DrillError> {
        drop(self.running);
        self.thread.join().map_err(|_| of_subject("the foreign writer failed"))?;
        Ok(self.table)
    }
}
