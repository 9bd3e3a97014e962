//! One server for all tests of a run, although nextest gives each test its own process.
//!
//! Each user holds a shared lock on one file. A watchdog process stops the server once that file has stayed unlocked.

use std::{
    env,
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::program::target;

/// Arguments: the lock file, the file that announces the server, its process id and its directory.
const WATCHDOG: &str = r#"
until flock "$1" true; sleep 10; flock -n "$1" rm -f "$2" || [ ! -e "$2" ]; do :; done
grep -qF "$4" "/proc/$3/cmdline" && kill -9 "$3"
sleep 1
rm -rf "$4"
"#;

/// Where a server keeps its files.
#[derive(Debug)]
pub(crate) enum Home {
    Own(tempfile::TempDir),
    Shared { path: PathBuf, _lock: File },
}

impl Home {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Own(dir) => dir.path(),
            Self::Shared { path, .. } => path,
        }
    }

    /// Leaves the directory to the watchdog.
    pub(crate) fn keep(&mut self) -> PathBuf {
        if let Self::Own(dir) = self {
            dir.disable_cleanup(true);
        }
        self.path().to_owned()
    }
}

/// A server that outlives the process that started it. Its command line must contain `dir`.
pub(crate) struct Detached {
    pub(crate) id: u32,
    pub(crate) dir: PathBuf,
    /// The first one accepts connections.
    pub(crate) ports: Vec<u16>,
}

/// Returns the directory and the ports of this run's server, and starts it if necessary.
#[allow(clippy::zombie_processes, reason = "the watchdog outlives this process")]
pub(crate) fn join(name: &str, start: impl FnOnce() -> Detached) -> (Home, Vec<u16>) {
    let run = env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
    let dir = target().join(format!("shared-{name}"));
    fs::create_dir_all(&dir).unwrap();
    let users = dir.join("users.lock");
    // This file has the running server's ports and directory.
    let announcement = dir.join(run);
    let users_lock = File::create(&users).unwrap();
    let start_lock = File::create(dir.join("start.lock")).unwrap();
    users_lock.lock_shared().unwrap();
    start_lock.lock().unwrap();
    let (path, ports) = find(&announcement).unwrap_or_else(|| {
        let Detached { id, dir, ports } = start();
        let listed: Vec<_> = ports.iter().map(u16::to_string).collect();
        fs::write(&announcement, format!("{}\n{}", listed.join(" "), dir.display())).unwrap();
        let mut watchdog = Command::new("sh");
        watchdog.args(["-c", WATCHDOG, "sh"]).args([&users, &announcement]).arg(id.to_string()).arg(&dir);
        watchdog.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn().unwrap();
        (dir, ports)
    });
    start_lock.unlock().unwrap();
    (Home::Shared { path, _lock: users_lock }, ports)
}

/// Returns the announced server, unless it was killed along with the test that started it.
fn find(announcement: &Path) -> Option<(PathBuf, Vec<u16>)> {
    let text = fs::read_to_string(announcement).ok()?;
    let (ports, path) = text.split_once('\n')?;
    let ports: Vec<u16> = ports.split(' ').filter_map(|port| port.parse().ok()).collect();
    TcpStream::connect((Ipv4Addr::LOCALHOST, *ports.first()?)).ok()?;
    Some((path.into(), ports))
}
