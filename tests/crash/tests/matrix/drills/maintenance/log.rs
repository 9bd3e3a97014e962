//! The timeline of a run. Its times are in UTC, like those in the jobs' logs.

use std::{fs::File, io::Write as _, path::Path, sync::Arc, time::SystemTime};

#[derive(Clone)]
pub(super) struct Log(Arc<File>);

impl Log {
    pub(super) fn create(path: &Path) -> Self {
        Self(Arc::new(File::create(path).unwrap()))
    }

    pub(super) fn write(&self, text: &str) {
        self.write_at(now_ms(), text);
    }

    pub(super) fn write_at(&self, ms: i64, text: &str) {
        self.0.as_ref().write_all(format!("{} {text}\n", time_of_day(ms)).as_bytes()).unwrap();
    }

    /// Writes to stderr too.
    pub(super) fn print(&self, text: &str) {
        self.write(text);
        eprintln!("{} {text}", time_of_day(now_ms()));
    }
}

/// The time as a Kafka timestamp.
pub(super) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

fn time_of_day(ms: i64) -> String {
    let seconds = ms / 1000;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, ms % 1000)
}
