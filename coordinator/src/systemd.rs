//! Notifies a supervisor (`sd_notify(3)`) that the service is ready, that its writer makes progress, and that it is stopping.
//!
//! Any supervisor that sets `NOTIFY_SOCKET` receives these messages. The example unit's 30-second watchdog restarts a
//! stalled writer. A slow disk is governed by `storage_timeout_ms` instead.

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

/// How many signs of life are given in the time in which one is waited for.
const SIGNS: u32 = 3;

/// Whoever has started this process and wants to be told how it is, as systemd does of a service with `Type=notify`.
#[derive(Debug, Default)]
pub struct Supervisor {
    address: Option<SocketAddr>,
    /// How long it waits for a sign of life.
    patience: Option<Duration>,
}

impl Supervisor {
    /// The one that the environment names, if there is one.
    pub fn from_env() -> Self {
        Self::named_by(|variable| env::var_os(variable))
    }

    fn named_by(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let Some(name) = variable("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Self::default() };
        let address = match address(&name) {
            Ok(address) => address,
            Err(error) => {
                tracing::warn!(?name, %error, "NOTIFY_SOCKET is not a usable socket; systemd notifications are disabled");
                return Self::default();
            }
        };
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        // Of a process that passed its environment on, another one is watched.
        let is_watched = variable("WATCHDOG_PID").is_none() || number("WATCHDOG_PID") == Some(process::id().into());
        let patience = number("WATCHDOG_USEC").filter(|micros| is_watched && *micros > 0);
        Self { address: Some(address), patience: patience.map(Duration::from_micros) }
    }

    /// Requests are carried out from now on.
    pub async fn ready(&self) {
        self.tell("READY=1\nSTATUS=serving").await;
    }

    /// The process is about to end.
    pub async fn stopping(&self) {
        self.tell("STOPPING=1\nSTATUS=stopping").await;
    }

    /// Gives signs of life for ever, each time that this is true; for a supervisor that waits for none, it only waits.
    pub async fn watch(&self, is_alive: impl AsyncFn() -> bool) {
        let Some(patience) = self.patience else { return pending().await };
        loop {
            tokio::time::sleep(patience / SIGNS).await;
            if is_alive().await {
                self.tell("WATCHDOG=1").await;
            } else {
                tracing::warn!("the writer is stalled; skipping the watchdog notification");
            }
        }
    }

    async fn tell(&self, state: &str) {
        let Some(address) = &self.address else { return };
        if let Err(error) = send(address, state.as_bytes()).await {
            tracing::warn!(?state, %error, "cannot notify the supervisor");
        }
    }
}

/// A path, or behind `@` a name that no file has.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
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
        Supervisor::named_by(|name| variables.get(name).map(Into::into))
    }

    #[test]
    fn only_the_process_that_is_watched_gives_signs_of_life() {
        let own = process::id().to_string();
        for (pid, usec, patience) in [
            (None, "30000000", Some(30)),
            (Some(own.as_str()), "30000000", Some(30)),
            (Some("1"), "30000000", None),
            (Some("x"), "30000000", None),
            (None, "0", None),
            (None, "-1", None),
        ] {
            let mut variables = vec![("NOTIFY_SOCKET", "/run/notify"), ("WATCHDOG_USEC", usec)];
            variables.extend(pid.map(|pid| ("WATCHDOG_PID", pid)));
            assert_eq!(supervisor(&variables).patience, patience.map(Duration::from_secs), "{pid:?} {usec}");
        }
        assert_eq!(supervisor(&[("WATCHDOG_USEC", "30000000")]).patience, None, "nobody listens");
    }

    #[test]
    fn a_socket_is_a_path_or_an_abstract_name() {
        let is_told = |name| supervisor(&[("NOTIFY_SOCKET", name)]).address.is_some();
        assert_eq!(["/run/notify", "@notify"].map(is_told), [true; 2]);
        assert_eq!(["", "notify", "vsock:2:1234"].map(is_told), [false; 3]);
        assert!(!is_told(&format!("/{}", "long".repeat(50))));
    }

    #[tokio::test]
    async fn a_writer_that_does_not_get_on_gives_no_sign_of_life() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_nonblocking(true).unwrap();
        let supervisor = supervisor(&[("NOTIFY_SOCKET", path.to_str().unwrap()), ("WATCHDOG_USEC", "3000")]);
        let (looks, done) = (Cell::new(0), tokio::sync::Notify::new());
        let is_alive = async || {
            looks.set(looks.get() + 1);
            if looks.get() == 5 {
                done.notify_one();
            }
            looks.get() == 2
        };
        tokio::select! {
            () = supervisor.watch(is_alive) => {}
            () = done.notified() => {}
        }
        let mut told = [0; 64];
        let length = socket.recv(&mut told).unwrap();
        assert_eq!(&told[..length], b"WATCHDOG=1");
        assert_eq!(socket.recv(&mut told).unwrap_err().kind(), io::ErrorKind::WouldBlock, "once only");
    }
}
