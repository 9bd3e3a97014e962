//! A coordinator in a child process that can be killed and restarted at the same address.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
};

use ratified_coordinator::{Config, Coordinator};
use ratified_servers::process::lasting_port;

use crate::{
    control::{Control, tell},
    error::{DrillError, of_subject},
    message::Event,
    process::{Heard, PATIENCE, Process},
};

/// The parent's side. Dropping it kills the coordinator.
#[derive(Debug)]
pub struct CoordinatorProcess {
    program: PathBuf,
    dir: PathBuf,
    address: SocketAddr,
    process: Process,
}

impl CoordinatorProcess {
    /// Runs `program serve --data-dir DIR --listen ADDRESS`, which must call [`serve`], and waits until it listens.
    pub fn start(program: &Path, dir: &Path) -> Result<Self, DrillError> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, lasting_port()));
        Ok(Self { program: program.to_owned(), dir: dir.to_owned(), address, process: spawn(program, dir, address)? })
    }

    /// The address, which survives restarts.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends SIGKILL. Returns `false` if the coordinator had already exited.
    pub fn kill(&mut self) -> Result<bool, DrillError> {
        Ok(self.process.kill()?.is_some())
    }

    /// Restarts a killed coordinator on its store.
    pub fn start_again(&mut self) -> Result<(), DrillError> {
        self.process = spawn(&self.program, &self.dir, self.address)?;
        Ok(())
    }
}

fn spawn(program: &Path, dir: &Path, address: SocketAddr) -> Result<Process, DrillError> {
    let mut command = Command::new(program);
    command.args(["serve", "--data-dir"]).arg(dir.join("coordinator")).args(["--listen", &address.to_string()]);
    let mut process = Process::start("coordinator", &mut command, &dir.join("coordinator.log"))?;
    match process.hear(PATIENCE)? {
        Heard::Said(_) => Ok(process),
        Heard::Nothing => Err(process.silent("to start")),
        Heard::Ended => Err(process.ended()),
    }
}

/// The child's side: serves until it is killed or its parent exits.
pub async fn serve(data_dir: &Path, listen: SocketAddr) -> Result<(), DrillError> {
    // Only to exit at the end of stdin.
    Control::start().map_err(|source| DrillError::Process { name: "coordinator", source })?;
    let mut config = Config::local(data_dir);
    config.listen = listen;
    let coordinator = Coordinator::start(config).await.map_err(of_subject)?;
    tell(&Event::Listening(coordinator.local_addr()));
    coordinator.wait().await.map_err(of_subject)?;
    Ok(())
}
