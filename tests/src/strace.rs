//! Runs a process under strace, to fail, delay or kill it at a chosen system call.
//!
//! The trace also shows which written bytes were synced, so that a test can discard the rest to simulate a power loss.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    fiu::{Errno, Times},
    poll,
    process_wrapper::{ProcessWrapper, needed},
    tally,
};

/// The system calls to trace, and the faults to inject.
#[derive(Debug, Clone)]
pub struct Strace {
    log: PathBuf,
    calls: String,
    paths: Vec<PathBuf>,
    fault: Option<Fault>,
    /// An `inject` expression that kills or holds the process.
    interruption: Option<String>,
}

/// An error to inject at the `nth` use of a system call.
#[derive(Debug, Clone)]
struct Fault {
    call: String,
    errno: Errno,
    nth: u64,
    times: Times,
}

/// The written and the durable length of a file that grows by positional writes, as offsets in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The end of the data that was passed to the operating system.
    pub written: u64,
    /// The end of the durable data. It starts at the offset of the first traced write, and advances with each
    /// successful sync.
    pub synced: u64,
    /// Whether a sync has failed. Later syncs then prove nothing, because the kernel may have dropped the dirty pages.
    failed: bool,
}

impl Strace {
    /// Traces `calls`, a comma-separated list, to the file `log`, which is deleted first. If `paths` is not empty, only
    /// calls on those paths are traced.
    pub fn watch(log: &Path, calls: &str, paths: Vec<PathBuf>) -> Self {
        let _ = fs::remove_file(log);
        Self { log: log.to_owned(), calls: calls.to_owned(), paths, fault: None, interruption: None }
    }

    /// Fails each thread's `nth` use of a call, counted from 1. With [`Times::Always`], later uses fail too.
    #[must_use]
    pub fn failing(self, call: &str, errno: Errno, nth: u64, times: Times) -> Self {
        Self { fault: Some(Fault { call: call.to_owned(), errno, nth, times }), ..self }
    }

    /// Sends SIGKILL when a thread enters this call for the n-th time, counted from 1. The call must be watched.
    #[must_use]
    pub fn killing_before(self, call: &str, nth: u64) -> Self {
        Self { interruption: Some(format!("inject={call}:signal=KILL:when={nth}")), ..self }
    }

    /// Blocks each thread that enters this call, until [`release`](Self::release). The call must be watched.
    #[must_use]
    pub fn holding_before(self, call: &str) -> Self {
        Self { interruption: Some(format!("inject={call}:delay_enter={}", poll::WAIT_TIMEOUT.as_micros())), ..self }
    }

    /// Kills the tracer of a process, so that the blocked calls continue.
    ///
    /// # Panics
    /// If the process is not traced.
    pub fn release(pid: u32) {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:")?.trim().parse().ok());
        kill_process(tracer.and_then(Pid::from_raw).expect("a tracer"), Signal::KILL).unwrap();
    }

    /// Returns the wrapper that runs a process under strace. The tracer runs as a grandchild (`-D`), so the traced
    /// process remains the test's direct child.
    ///
    /// # Panics
    /// If strace is not installed.
    pub fn around(&self) -> ProcessWrapper {
        let program = needed("strace", &["/usr/bin/strace"]);
        let mut arguments: Vec<OsString> = vec![program.into()];
        arguments.extend(["-D", "-f", "-y", "-q", "-s", "0", "-e", "signal=KILL"].map(Into::into));
        arguments.extend(["-o".into(), self.log.clone().into_os_string()]);
        arguments.extend(["-e".into(), format!("trace={}", self.calls).into()]);
        for path in &self.paths {
            arguments.extend(["-P".into(), path.clone().into_os_string()]);
        }
        if let Some(Fault { call, errno, nth, times }) = &self.fault {
            let suffix = if *times == Times::Always { "+" } else { "" };
            arguments.extend(["-e".into(), format!("inject={call}:error={}:when={nth}{suffix}", errno.name()).into()]);
        }
        match &self.interruption {
            Some(injection) => arguments.extend(["-e".into(), injection.into()]),
            // The filter makes tracing faster, but it drops injected signals and fails calls once the tracer is gone.
            None => arguments.push("--seccomp-bpf".into()),
        }
        ProcessWrapper::program(arguments)
    }

    /// Waits until the process exits, and returns how often the error was injected.
    ///
    /// # Panics
    /// If the trace does not show the exit in time.
    pub async fn injected(&self, pid: u32) -> usize {
        let count = self.log_of(pid).await.matches("(INJECTED)").count();
        if count > 0
            && let Some(Fault { call, errno, times, .. }) = &self.fault
        {
            tally::fault(&format!("{} {call} {times:?}", errno.name()));
        }
        count
    }

    /// Waits until the process exits, and returns how far it wrote and synced each file. `pwrite64` and `fdatasync`
    /// must be watched.
    ///
    /// # Panics
    /// If the trace does not show the exit in time.
    pub async fn progress(&self, pid: u32) -> BTreeMap<PathBuf, Progress> {
        progress(&self.log_of(pid).await)
    }

    /// Waits until the process exits, and returns the names of the watched calls that it made.
    ///
    /// # Panics
    /// If the trace does not show the exit in time.
    pub async fn calls(&self, pid: u32) -> BTreeSet<String> {
        let log = self.log_of(pid).await;
        let name = |line: &str| {
            let (name, _) = line.split_once(' ')?.1.trim_start().split_once('(')?;
            name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_').then(|| name.to_owned())
        };
        log.lines().filter_map(name).collect()
    }

    /// Waits until the trace contains the exit line of the process, `<pid> +++ ...`, and returns the trace.
    async fn log_of(&self, pid: u32) -> String {
        let pid = pid.to_string();
        let is_exit = |line: &str| {
            line.split_once(' ').is_some_and(|(thread, event)| thread == pid && event.trim_start().starts_with("+++ "))
        };
        poll::until_some("the tracer to see the process exit", || {
            let log = fs::read_to_string(&self.log).ok()?;
            log.lines().any(is_exit).then_some(log)
        })
        .await
    }
}

/// Computes each file's [`Progress`] from a trace. The tests below show the format.
fn progress(log: &str) -> BTreeMap<PathBuf, Progress> {
    let mut files = BTreeMap::<PathBuf, Progress>::new();
    // strace splits a call into two lines if another thread's call interrupts it. Only the first line has the path and
    // the offset, so they are kept here by thread.
    let mut unfinished = BTreeMap::new();
    // The offset is the last argument of `pwrite64`.
    let offset_of = |event: &str| -> u64 {
        let arguments = event.rsplit_once(')').map_or(event, |(arguments, _)| arguments);
        arguments.trim_end_matches(" <unfinished ...>").rsplit_once(", ").and_then(|(_, n)| n.parse().ok()).unwrap_or(0)
    };
    for line in log.lines() {
        let Some((thread, event)) = line.split_once(' ') else { continue };
        let event = event.trim_start();
        // With `-y`, strace prints each descriptor's path in angle brackets.
        let event_path =
            event.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map(|(path, _)| PathBuf::from(path));
        if event.ends_with("<unfinished ...>") {
            unfinished.insert(thread, (event_path, offset_of(event)));
            continue;
        }
        let resumed = event.strip_prefix("<... ").and_then(|rest| rest.split_once(" resumed>"));
        let (call, (path, offset)) = match resumed {
            Some((call, _)) => (call, unfinished.remove(thread).unwrap_or_default()),
            None => {
                let event = event.rsplit_once(" = ").map_or(event, |(event, _)| event);
                (event.split('(').next().unwrap_or_default(), (event_path, offset_of(event)))
            }
        };
        let (Some(path), Some((_, result))) = (path, event.rsplit_once(" = ")) else { continue };
        let result: i64 = result.split(' ').next().unwrap_or_default().parse().unwrap_or(-1);
        let start = if call == "pwrite64" { offset } else { 0 };
        let file = files.entry(path).or_insert(Progress { written: start, synced: start, failed: false });
        match (call, u64::try_from(result)) {
            // The coordinator prepares each segment under the same name, so this is a new file.
            ("pwrite64", Ok(bytes)) if offset < file.synced => {
                *file = Progress { written: offset + bytes, synced: offset, ..*file };
            }
            ("pwrite64", Ok(bytes)) => file.written = file.written.max(offset + bytes),
            ("fdatasync", Ok(_)) if !file.failed => file.synced = file.written,
            ("fdatasync", Err(_)) => file.failed = true,
            _ => {}
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_counts_only_if_it_succeeded_and_no_earlier_sync_failed() {
        let log = "\
7 pwrite64(14</d/1.seg>, \"\"..., 512, 4096) = 512
7 fdatasync(14</d/1.seg> <unfinished ...>
8 pwrite64(15</d/next>, \"\"..., 7, 0) = -1 ENOSPC (No space left on device) (INJECTED)
8 pwrite64(15</d/next>, \"\"..., 7, 0 <unfinished ...>
7 <... fdatasync resumed>)              = 0
8 <... pwrite64 resumed>) = 3
7 pwrite64(14</d/1.seg>, \"\"..., 1024, 4608) = 1024
7 fdatasync(14</d/1.seg>) = -1 EIO (Input/output error) (INJECTED)
7 pwrite64(14</d/1.seg>, \"\"..., 512, 5632) = 512
7 fdatasync(14</d/1.seg>) = 0
7 +++ exited with 3 +++
";
        let expected = [
            ("/d/1.seg", Progress { written: 6144, synced: 4608, failed: true }),
            ("/d/next", Progress { written: 3, synced: 0, failed: false }),
        ];
        assert_eq!(progress(log), expected.map(|(path, progress)| (PathBuf::from(path), progress)).into());
    }

    #[test]
    fn a_file_that_reuses_a_name_does_not_inherit_its_sync() {
        let log = "\
8 pwrite64(15</d/next>, \"\"..., 512, 0) = 512
8 fdatasync(15</d/next>) = 0
8 pwrite64(16</d/next>, \"\"..., 512, 0) = 512
8 fdatasync(16</d/next>) = ?
";
        assert_eq!(progress(log)[Path::new("/d/next")], Progress { written: 512, synced: 0, failed: true });
    }
}
