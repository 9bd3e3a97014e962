//! Follows a child's system calls with `ptrace`, and kills it on entering one.
//!
//! A process changes files and servers through system calls. Killing it before each writing call in turn therefore
//! produces each state that a crash can leave, also inside blocking code.

use std::{fs, io};

use nix::{
    errno::Errno,
    libc::c_long,
    sys::{
        ptrace::{self, Options},
        signal::{Signal, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};

use super::{launcher::Death, syscalls};

/// `PTRACE_EVENTMSG_SYSCALL_ENTRY`, reported since Linux 5.3.
const SYSCALL_ENTRY: c_long = 1;

/// Kills a child that leads its process group before its writing system call with this index, and reaps it. Counting
/// starts when the child stops itself.
pub(super) fn kill_at(child: Pid, point: usize) -> io::Result<Death> {
    let death = attach(child).and_then(|attached| match attached {
        Some(death) => Ok(death),
        None => follow(child, point),
    });
    // The kernel skips the system call of a thread that is killed at its entry.
    let _ = killpg(child, Signal::SIGKILL);
    while next_event(child, WaitPidFlag::__WALL).is_ok() {}
    death
}

/// Attaches to every thread and resumes the child. Returns its death if there is nothing to follow.
fn attach(child: Pid) -> io::Result<Option<Death>> {
    if !matches!(next_event(child, WaitPidFlag::WUNTRACED)?, WaitStatus::Stopped(..)) {
        return Ok(Some(Death::AfterCall));
    }
    let options = Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_TRACECLONE | Options::PTRACE_O_EXITKILL;
    if ptrace::seize(child, options).is_err() {
        kill(child, Signal::SIGCONT)?;
        next_event(child, WaitPidFlag::empty())?;
        return Ok(Some(Death::Untraced));
    }
    for entry in fs::read_dir(format!("/proc/{child}/task"))? {
        let thread = entry?.file_name().to_str().and_then(|name| name.parse().ok()).map(Pid::from_raw);
        if let Some(thread) = thread.filter(|thread| *thread != child) {
            // This fails only for a thread that is exiting.
            let _ = ptrace::seize(thread, options);
        }
    }
    kill(child, Signal::SIGCONT)?;
    Ok(None)
}

fn follow(child: Pid, point: usize) -> io::Result<Death> {
    let mut writes = 0;
    loop {
        let (thread, signal) = match next_event(child, WaitPidFlag::__WALL)? {
            WaitStatus::PtraceSyscall(thread) => {
                if let Some(syscall) = entered_write(thread) {
                    if writes == point {
                        return Ok(Death::Before(syscall));
                    }
                    writes += 1;
                }
                (thread, None)
            }
            WaitStatus::PtraceEvent(thread, ..) => (thread, None),
            WaitStatus::Stopped(thread, signal) => (thread, Some(signal)),
            WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..) if pid == child => return Ok(Death::AfterCall),
            _ => continue,
        };
        match ptrace::syscall(thread, signal) {
            // The thread was killed while it was stopped.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Describes the system call of a stopped thread, if the thread is entering one that writes.
fn entered_write(thread: Pid) -> Option<String> {
    if ptrace::getevent(thread) != Ok(SYSCALL_ENTRY) {
        return None;
    }
    let line = fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
    let target =
        |descriptor| Some(fs::read_link(format!("/proc/{thread}/fd/{descriptor}")).ok()?.display().to_string());
    syscalls::describe_write(&line, target)
}

/// Waits within the child's process group, so that the children of other tests are left alone.
fn next_event(child: Pid, flags: WaitPidFlag) -> nix::Result<WaitStatus> {
    loop {
        match waitpid(Pid::from_raw(-child.as_raw()), Some(flags)) {
            Err(Errno::EINTR) => {}
            result => return result,
        }
    }
}
