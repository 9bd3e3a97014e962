//! Gives a child process its own wall clock with libfaketime. A test can make the clock jump while the process runs.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    process_wrapper::{ProcessWrapper, needed},
    tally,
};

/// A wall clock with an adjustable offset. The monotonic clock is unaffected, as when an operator sets the time.
#[derive(Debug, Clone)]
pub struct FakeClock {
    file: PathBuf,
}

impl FakeClock {
    /// Creates a clock with an offset of 0, which it stores in `file`.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn new(file: &Path) -> Self {
        let clock = Self { file: file.to_owned() };
        clock.write(0);
        clock
    }

    /// Returns the environment that makes a process use this clock.
    ///
    /// # Panics
    /// When libfaketime is not installed.
    pub fn around(&self) -> ProcessWrapper {
        let multiarch_path = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
        let library = needed("faketime", &[&multiarch_path, "/usr/lib/faketime/libfaketimeMT.so.1"]);
        ProcessWrapper::none()
            .with("LD_PRELOAD", library)
            .with("FAKETIME_TIMESTAMP_FILE", &self.file)
            .with("FAKETIME_NO_CACHE", "1")
            .with("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .with("DONT_FAKE_MONOTONIC", "1")
    }

    /// Sets the offset from the real time. Running processes see the jump at once.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn set(&self, offset_seconds: i64) {
        self.write(offset_seconds);
        tally::fault("clock jump");
    }

    /// Removes the library's semaphore and shared memory of a killed process, because a later process may reuse its id.
    pub fn forget(process: u32) {
        for name in ["sem.faketime_sem_", "faketime_shm_"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}{process}"));
        }
    }

    /// Replaces the file atomically, so that no process reads a partial offset.
    fn write(&self, offset_seconds: i64) {
        let temporary = self.file.with_extension("unfinished");
        fs::write(&temporary, format!("{offset_seconds:+}s\n")).unwrap();
        fs::rename(temporary, &self.file).unwrap();
    }
}
