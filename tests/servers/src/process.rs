//! Helpers for running server processes: polling with a timeout, free ports, HTTP health checks, an unprivileged user
//! and signals.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::unix::{fs::chown, process::CommandExt},
    path::Path,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::proxy::Request;

/// The timeout of any wait in a test. It can be generous, because only a failing test waits that long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between two polls.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Calls `poll` until it returns a value.
///
/// # Panics
/// When [`WAIT_TIMEOUT`] has passed. The message includes `description`, such as "the server to start".
pub fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {WAIT_TIMEOUT:?} waiting for: {description}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns a port that nothing listens on. Another process may take it before the server does, so the caller must be
/// ready to try another port.
///
/// # Panics
/// When there is none.
pub fn free_port() -> u16 {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port()
}

/// Returns a free port for a server that restarts on it. Until this process exits, neither an outgoing connection nor
/// another caller of this function in any process gets the port.
///
/// # Panics
/// When there is none.
pub fn reserved_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    const FIRST: u32 = 10_000;
    // The ports lie below the ephemeral range, from which outgoing connections get theirs.
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let end = range.split_whitespace().next().and_then(|low| low.parse().ok()).unwrap_or(32_768).max(FIRST + 1);
    // Test programs that run at once begin at different ports.
    let first_offset = std::process::id().wrapping_mul(7919);
    let candidates = (0..end - FIRST)
        .map(|_| FIRST + first_offset.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % (end - FIRST));
    let mut ports = candidates.filter_map(|port| u16::try_from(port).ok());
    ports.find(|port| reserve(*port)).expect("a port is free")
}

/// Reserves a free TCP port until this process exits, and returns whether that succeeded.
///
/// The UDP port of the same number is the lock. Unlike a file, it needs no shared directory and no cleanup.
fn reserve(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    let Ok(lock) = UdpSocket::bind(address) else { return false };
    if TcpListener::bind(address).is_err() {
        return false;
    }
    std::mem::forget(lock);
    true
}

/// Sends an HTTP request without a body. Returns the status, or `None` if no response arrived.
pub(crate) fn http_status(address: SocketAddr, method: &str, path: &str) -> Option<u16> {
    let stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    let mut request = Request::new(method, path, "");
    request.headers.insert("content-length".to_owned(), "0".to_owned());
    request.headers.insert("connection".to_owned(), "close".to_owned());
    Some(request.send_on(&stream).ok()?.status)
}

/// A user that is not root, for servers that cannot run as root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct User {
    uid: u32,
    gid: u32,
}

impl User {
    /// Returns the first of these users that exists. Returns `None` if this process is not root, and so needs none.
    ///
    /// # Panics
    /// When none exists.
    pub fn unprivileged(names: &[&str]) -> Option<Self> {
        if !geteuid().is_root() {
            return None;
        }
        let users = fs::read_to_string("/etc/passwd").unwrap();
        let find = |name: &&str| {
            let line = users.lines().find(|line| line.split(':').next() == Some(*name))?;
            let mut ids = line.split(':').skip(2).map(str::parse);
            Some(Self { uid: ids.next()?.ok()?, gid: ids.next()?.ok()? })
        };
        Some(names.iter().find_map(find).unwrap_or_else(|| panic!("none of the users {names:?} exists")))
    }

    /// Makes a command run as this user.
    pub fn run(self, command: &mut Command) {
        command.uid(self.uid).gid(self.gid);
    }

    /// Makes this user the owner of a file or directory.
    ///
    /// # Panics
    /// When `chown` fails.
    pub fn own(self, path: &Path) {
        chown(path, Some(self.uid), Some(self.gid)).unwrap();
    }
}

/// Kills a process and its direct children with SIGKILL. It stops the parent first, so that no new child can escape.
pub fn kill_with_children(parent: u32) {
    signal(parent, Signal::STOP);
    for child in children_of(parent) {
        signal(child, Signal::KILL);
    }
    signal(parent, Signal::KILL);
}

/// Returns the ids of a process's direct children.
pub fn children_of(parent: u32) -> Vec<u32> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    ids.filter(|id| parent_of(*id) == Some(parent)).collect()
}

/// Returns whether a process exists and is not a zombie.
pub fn is_alive(id: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    // The state follows the name in parentheses.
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

fn parent_of(id: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

/// Freezes a process with SIGSTOP. It keeps its connections and locks.
pub fn pause(id: u32) {
    signal(id, Signal::STOP);
}

/// Resumes a process with SIGCONT, after [`pause`].
pub fn resume(id: u32) {
    signal(id, Signal::CONT);
}

/// Sends SIGTERM, without waiting for the process to exit.
pub fn terminate(id: u32) {
    signal(id, Signal::TERM);
}

/// Sends a signal. Errors are ignored, because the process may have just exited.
pub(crate) fn signal(id: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(id).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_port_stays_reserved_while_its_server_is_down() {
        let port = reserved_port();
        assert!(!reserve(port));
    }
}
