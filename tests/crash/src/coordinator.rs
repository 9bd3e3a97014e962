//! A coordinator in a child process that can be killed and restarted at the same address.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use ratified_coordinator::{Config, Coordinator};
use ratified_servers::{
    launcher::{LaunchError, Launcher, Signal},
    process::reserved_port,
};

use crate::{
    control::Control,
    error::{CrashTestError, other_error},
    process::CHILD_TIMEOUT,
};

const NAME: &str = "coordinator";
/// How much of the log an error shows.
const LOG_LINES: usize = 12;

/// The parent's side. Dropping it kills the coordinator.
#[derive(Debug)]
pub struct CoordinatorProcess {
    program: PathBuf,
    dir: PathBuf,
    address: SocketAddr,
    launcher: Launcher,
}

impl CoordinatorProcess {
    /// Runs `program serve --data-dir DIR --listen ADDRESS`, which must call [`serve`], and waits until it is ready.
    pub fn start(program: &Path, dir: &Path) -> Result<Self, CrashTestError> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, reserved_port()));
        let launcher = Launcher::at(address, dir.join("coordinator.log"));
        let mut coordinator = Self { program: program.to_owned(), dir: dir.to_owned(), address, launcher };
        coordinator.start_again()?;
        Ok(coordinator)
    }

    /// The address, which survives restarts.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends SIGKILL. Returns `false` if the coordinator had already exited.
    pub fn kill(&mut self) -> Result<bool, CrashTestError> {
        Ok(self.launcher.kill().map_err(failed)?.signal() == Some(Signal::KILL.as_raw()))
    }

    /// Restarts a killed coordinator on its store.
    pub fn start_again(&mut self) -> Result<(), CrashTestError> {
        let mut command = Command::new(&self.program);
        command.args(["serve", "--data-dir"]).arg(self.dir.join("coordinator"));
        // The child exits when its stdin closes, so it never outlives this process.
        command.args(["--listen", &self.address.to_string()]).stdin(Stdio::piped()).stdout(Stdio::null());
        self.launcher.prepare(&mut command).and_then(|()| self.launcher.spawn(&mut command)).map_err(failed)?;
        let Err(error) = self.launcher.until_ready(CHILD_TIMEOUT) else { return Ok(()) };
        let log = self.launcher.log_tail(LOG_LINES);
        Err(match error {
            LaunchError::Io(source) => failed(source),
            LaunchError::Exited(status) => CrashTestError::Died { name: NAME, status, log },
            LaunchError::TimedOut => CrashTestError::TimedOut { name: NAME, what: "to start", log },
        })
    }
}

fn failed(source: io::Error) -> CrashTestError {
    CrashTestError::Process { name: NAME, source }
}

/// The child's side: serves until it is killed or its parent exits.
pub async fn serve(data_dir: &Path, listen: SocketAddr) -> Result<(), CrashTestError> {
    // Only to exit at the end of stdin.
    Control::start().map_err(failed)?;
    let mut config = Config::local(data_dir);
    config.listen = listen;
    let coordinator = Coordinator::start(config).await.map_err(other_error)?;
    coordinator.wait().await.map_err(other_error)?;
    Ok(())
}
