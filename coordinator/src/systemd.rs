//! Notifies a supervisor such as systemd (`sd_notify(3)`) that the service is ready, is still alive, or is stopping.
//! Any supervisor that sets `NOTIFY_SOCKET` receives these messages.
//!
//! The coordinator counts as alive while its *writer*, the thread that runs the state machine, responds. If the writer
//! stalls, no request completes. The heartbeats then stop, and the supervisor's watchdog restarts the service (after 30
//! seconds with the example unit file). A slow disk does not stop the heartbeats: `storage_timeout_ms` covers it.
//!
//! The `sd-notify` crate (0.5) is not used. It treats `NOTIFY_SOCKET` as a path, so it cannot reach an abstract socket
//! (`@name`), and its send blocks the thread while the supervisor's queue is full.

use std::{
    env,
    ffi::{OsStr, OsString},
    future::pending,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        net::{SocketAddr, UnixDatagram},
    },
    process,
    time::Duration,
};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::notify";

/// How many heartbeats are sent within one watchdog timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// The service manager that started this process, such as systemd with `Type=notify`. Without one, nothing is sent.
#[derive(Debug, Default)]
pub struct Supervisor {
    address: Option<SocketAddr>,
    /// How long the supervisor waits for a heartbeat; `None` if it has no watchdog for this process.
    watchdog_timeout: Option<Duration>,
}

impl Supervisor {
    /// Reads `NOTIFY_SOCKET`, `WATCHDOG_USEC` and `WATCHDOG_PID` from the environment.
    pub fn from_env() -> Self {
        Self::from_variables(|variable| env::var_os(variable))
    }

    fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let Some(name) = variable("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Self::default() };
        let address = match parse_address(&name) {
            Ok(address) => address,
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, ?name, %error,
                    "NOTIFY_SOCKET is not a usable socket; systemd notifications are disabled");
                return Self::default();
            }
        };
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        // The variables may be inherited from a parent process, which is then the one that the watchdog monitors.
        let is_watched = variable("WATCHDOG_PID").is_none() || number("WATCHDOG_PID") == Some(process::id().into());
        let timeout_micros = number("WATCHDOG_USEC").filter(|micros| is_watched && *micros > 0);
        Self { address: Some(address), watchdog_timeout: timeout_micros.map(Duration::from_micros) }
    }

    /// Reports that the service is serving requests.
    pub async fn ready(&self) {
        self.notify("READY=1\nSTATUS=serving").await;
    }

    /// Reports that the service is shutting down.
    pub async fn stopping(&self) {
        self.notify("STOPPING=1\nSTATUS=stopping").await;
    }

    /// Sends the watchdog a periodic heartbeat, which it skips while `is_alive` returns false. This never returns, even
    /// if there is no watchdog.
    pub async fn watch(&self, is_alive: impl AsyncFn() -> bool) {
        let Some(timeout) = self.watchdog_timeout else { return pending().await };
        loop {
            tokio::time::sleep(timeout / HEARTBEATS_PER_TIMEOUT).await;
            if is_alive().await {
                self.notify("WATCHDOG=1").await;
            } else {
                tracing::warn!(target: LOG_TARGET, "the writer is stalled; skipping the watchdog notification");
            }
        }
    }

    async fn notify(&self, state: &str) {
        let Some(address) = &self.address else { return };
        if let Err(error) = send(address, state.as_bytes()).await {
            tracing::warn!(target: LOG_TARGET, ?state, %error, "cannot notify the supervisor");
        }
    }
}

/// Parses an absolute path, or `@` followed by a name in Linux's abstract socket namespace.
fn parse_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    if name.as_bytes().starts_with(b"/") {
        SocketAddr::from_pathname(name)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "must begin with / or @"))
    }
}

async fn send(address: &SocketAddr, state: &[u8]) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(address)?;
    socket.set_nonblocking(true)?;
    tokio::net::UnixDatagram::from_std(socket)?.send(state).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, collections::HashMap};

    use super::*;

    fn supervisor(variables: &[(&str, &str)]) -> Supervisor {
        let variables: HashMap<_, _> = variables.iter().copied().collect();
        Supervisor::from_variables(|name| variables.get(name).map(Into::into))
    }

    #[test]
    fn watchdog_applies_only_to_the_process_that_it_names() {
        let own_pid = process::id().to_string();
        for (pid, usec, timeout_secs) in [
            (None, "30000000", Some(30)),
            (Some(own_pid.as_str()), "30000000", Some(30)),
            (Some("1"), "30000000", None),
            (Some("x"), "30000000", None),
            (None, "0", None),
            (None, "-1", None),
        ] {
            let mut variables = vec![("NOTIFY_SOCKET", "/run/notify"), ("WATCHDOG_USEC", usec)];
            variables.extend(pid.map(|pid| ("WATCHDOG_PID", pid)));
            assert_eq!(
                supervisor(&variables).watchdog_timeout,
                timeout_secs.map(Duration::from_secs),
                "{pid:?} {usec}"
            );
        }
        assert_eq!(supervisor(&[("WATCHDOG_USEC", "30000000")]).watchdog_timeout, None, "there is no NOTIFY_SOCKET");
    }

    #[test]
    fn notify_socket_must_be_a_path_or_an_abstract_name() {
        let is_usable = |name| supervisor(&[("NOTIFY_SOCKET", name)]).address.is_some();
        assert_eq!(["/run/notify", "@notify"].map(is_usable), [true; 2]);
        assert_eq!(["", "notify", "vsock:2:1234"].map(is_usable), [false; 3]);
        // This path exceeds the length limit of a Unix socket's address.
        assert!(!is_usable(&format!("/{}", "long".repeat(50))));
    }

    #[tokio::test]
    async fn stalled_writer_sends_no_heartbeat() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_nonblocking(true).unwrap();
        let supervisor = supervisor(&[("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "3000")]);
        let checks = Cell::new(0);
        let done = tokio::sync::Notify::new();
        // Only the second of five checks succeeds.
        let is_alive = async || {
            checks.set(checks.get() + 1);
            if checks.get() == 5 {
                done.notify_one();
            }
            checks.get() == 2
        };
        tokio::select! {
            () = supervisor.watch(is_alive) => {}
            () = done.notified() => {}
        }
        let mut message = [0; 64];
        let length = socket.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"WATCHDOG=1");
        assert_eq!(
            socket.recv(&mut message).unwrap_err().kind(),
            io::ErrorKind::WouldBlock,
            "only one heartbeat was sent"
        );
    }
}
