//! Makes libc calls fail in a running process, with the fault injection library libfiu.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use ratified_crash::{JobProcess, job::JobSpec};

use crate::process_wrapper::{ProcessWrapper, needed};

/// The error that a failing call returns, with Linux's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errno {
    /// The disk failed.
    Eio,
    /// The disk is full.
    Enospc,
}

impl Errno {
    /// All variants.
    pub const ALL: [Self; 2] = [Self::Eio, Self::Enospc];

    /// Returns the name in `errno.h`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Eio => "EIO",
            Self::Enospc => "ENOSPC",
        }
    }

    const fn number(self) -> u32 {
        match self {
            Self::Eio => 5,
            Self::Enospc => 28,
        }
    }
}

/// How often a call fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Times {
    /// Only one call fails.
    Once,
    /// All later calls fail too.
    Always,
}

impl Times {
    /// All variants.
    pub const ALL: [Self; 2] = [Self::Once, Self::Always];
}

/// Controls the processes that run under libfiu, through named pipes.
#[derive(Debug, Clone)]
pub struct Fiu {
    pipes: PathBuf,
}

impl Fiu {
    /// Creates a controller whose pipes are in `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { pipes: dir.join("fiu") }
    }

    /// Returns the wrapper that runs a process under libfiu. No call fails until [`fail`](Self::fail).
    ///
    /// # Panics
    /// If libfiu is not installed.
    pub fn around(&self) -> ProcessWrapper {
        let program = needed("fiu-utils", &["/usr/bin/fiu-run"]);
        ProcessWrapper::program([
            program.into_os_string(),
            "-x".into(),
            "-f".into(),
            self.pipes.clone().into_os_string(),
        ])
    }

    /// Makes a call fail in a running process. The fault is active when this function returns.
    ///
    /// `call` is a failure point of libfiu's POSIX preloader, such as `posix/io/sync/fsync`. Returns the fault's name.
    /// Pass it to [`tally::fault`](crate::tally::fault) after the fault has had an effect.
    ///
    /// # Panics
    /// If the process has exited.
    #[must_use]
    pub fn fail(&self, pid: u32, call: &str, errno: Errno, times: Times) -> String {
        let once = if times == Times::Once { ",onetime" } else { "" };
        self.control(pid, &format!("enable name={call},failinfo={}{once}", errno.number()));
        format!("{} {} {times:?}", errno.name(), call.rsplit('/').next().unwrap_or(call))
    }

    /// Starts a job under libfiu, and activates the fault when the job passes a kill point for the `nth` time.
    ///
    /// # Panics
    /// If the job exits before that.
    pub fn fail_job(
        &self,
        job: &JobSpec,
        (point, nth): (&str, u32),
        call: &str,
        errno: Errno,
        times: Times,
    ) -> JobProcess {
        let mut life = job.held_at(point, nth).start_inside(&self.around());
        assert_eq!(life.until_held(), Ok(()), "{} exited before pass {nth} of {point}", job.name);
        let _ = self.fail(life.id(), call, errno, times);
        life.resume();
        life
    }

    fn control(&self, pid: u32, command: &str) {
        let output = Command::new(needed("fiu-utils", &["/usr/bin/fiu-ctrl"]))
            .arg("-f")
            .arg(&self.pipes)
            .args(["-c", command, &pid.to_string()])
            .output()
            .unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success() && printed.is_empty(), "{command}: {}", String::from_utf8_lossy(&printed));
    }
}
