//! A coordinator of the cluster, as a process of its own, and everything that it is reached by and reaches.

use std::{
    error::Error,
    ffi::OsString,
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use clap::Args;
use ratified::{ApiOptions, CoordinatorApi, RetryDelays, protocol::ClusterAnswer};
use ratified_coordinator::{Coordinator, Sources};
use ratified_drill::{DrillError, of_subject};
use ratified_servers::{
    Cutter, Etcd,
    clock::FakeClock,
    launcher::{Launcher, Signal},
    process::lasting_port,
};
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
};

use super::cluster::{CLUSTER_SIZE, RECOVERY_TIMEOUT};

/// How many partitions the coordinators share. Each has a caller: see [`super::prober`].
const PARTITIONS: u16 = 8;
/// How often is looked whether one has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long one may take to say what it sees of the cluster.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// What a coordinator is told.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Keys of its configuration.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl NodeArgs {
    /// Serves until it is told to end, or can no more.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let pair = |text: &String| text.split_once('=').map(|(key, value)| (key.to_owned(), OsString::from(value)));
        let flags = self.set.iter().filter_map(pair).collect();
        let mut ended = signal(SignalKind::terminate())?;
        let config = Sources { flags, ..Sources::default() }.resolve()?;
        let coordinator = tokio::select! {
            started = Coordinator::start(config) => started?,
            _ = ended.recv() => return Ok(()),
        };
        tokio::select! {
            _ = coordinator.wait() => {}
            _ = ended.recv() => {}
        }
        Ok(coordinator.shutdown().await?)
    }
}

/// One that runs, or can be started again where it was.
pub(crate) struct Node {
    /// Where callers, and the other coordinators, reach it.
    pub(crate) proxy: Cutter,
    /// How it reaches each member of etcd.
    pub(crate) etcd_links: Vec<Cutter>,
    pub(crate) clock: FakeClock,
    /// Asks nobody else.
    api: CoordinatorApi,
    dir: PathBuf,
    log: PathBuf,
    args: Vec<String>,
    launcher: Launcher,
}

fn failed(source: std::io::Error) -> DrillError {
    DrillError::Process { name: "coordinator", source }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

impl Node {
    /// One of this number, whose files lie in this directory, an absolute path.
    pub(crate) fn start(number: usize, etcd: &Etcd, lease_ttl: u64, dir: &Path) -> Result<Self, DrillError> {
        let listen = local(lasting_port());
        let front = Cutter::start_at(local(lasting_port()), listen);
        let links: Vec<_> = (0..CLUSTER_SIZE).map(|member| Cutter::start(etcd.address(member))).collect();
        let endpoints: Vec<_> = links.iter().map(|link| format!("{}://{}", etcd.scheme(), link.address())).collect();
        let set = [
            format!("listen={listen}"),
            format!("advertise_url=http://{}", front.address()),
            "store=etcd".to_owned(),
            format!("etcd_endpoints={}", endpoints.join(",")),
            format!("lease_ttl_seconds={lease_ttl}"),
            format!("partitions={PARTITIONS}"),
            // One that comes back gets its share before the next fault.
            "rebalance_delay_seconds=0".to_owned(),
            "etcd_request_timeout_ms=1000".to_owned(),
            // The coordinator that does it seldom lives for a minute; etcd would grow.
            "etcd_compact_interval_seconds=5".to_owned(),
            // Some folds are under way when a fault comes.
            "fold_log_bytes=65536".to_owned(),
        ];
        let args =
            set.into_iter().chain(etcd.settings().to_vec()).flat_map(|pair| ["--set".to_owned(), pair]).collect();
        let patient = ApiOptions::default().request_timeout(VIEW_TIMEOUT).call_deadline(VIEW_TIMEOUT);
        let patient = patient.delays(RetryDelays { first: POLL_INTERVAL, longest: POLL_INTERVAL * 10 });
        let api = CoordinatorApi::with_options(&format!("http://{}", front.address()), patient).map_err(of_subject)?;
        let clock = FakeClock::new(&dir.join(format!("clock-{number}")));
        let (dir, log) = (dir.to_owned(), dir.join(format!("node-{number}.log")));
        let launcher = Launcher::at(listen, log.clone());
        let mut node = Self { proxy: front, etcd_links: links, clock, api, dir, log, args, launcher };
        node.restart()?;
        Ok(node)
    }

    pub(crate) fn restart(&mut self) -> Result<(), DrillError> {
        let mut command = self.clock.around().command(&std::env::current_exe().map_err(failed)?);
        command.arg("node").args(&self.args).current_dir(&self.dir);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        self.launcher.prepare(&mut command).map_err(failed)?;
        // Who interrupts the drill wants it to end well.
        self.launcher.spawn(command.process_group(0)).map_err(failed)?;
        self.proxy.reopen();
        Ok(())
    }

    /// Starts it again if it has ended by itself, as a supervisor does; whether it had.
    pub(crate) fn restart_if_exited(&mut self) -> Result<bool, DrillError> {
        let has_ended = self.launcher.id().is_some() && self.has_exited()?;
        if has_ended {
            self.restart()?;
        }
        Ok(has_ended)
    }

    fn has_exited(&mut self) -> Result<bool, DrillError> {
        let Some(id) = self.launcher.id() else { return Ok(true) };
        let has_ended = self.launcher.try_wait().map_err(failed)?.is_some();
        if has_ended {
            self.clean_up_after_exit(id);
        }
        Ok(has_ended)
    }

    /// Nobody listens where it did.
    fn clean_up_after_exit(&self, id: u32) {
        self.proxy.close();
        FakeClock::forget(id);
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.proxy.address())
    }

    /// The cluster as this one sees it; nothing if it does not say.
    pub(crate) fn cluster_view(&self, runtime: &Handle) -> Option<ClusterAnswer> {
        runtime.block_on(self.api.cluster()).ok()
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self) -> Result<(), DrillError> {
        let Some(id) = self.launcher.id() else { return Ok(()) };
        self.launcher.kill().map_err(failed)?;
        self.clean_up_after_exit(id);
        Ok(())
    }

    /// SIGTERM, and waits until it has ended.
    pub(crate) fn shut_down(&mut self) -> Result<(), DrillError> {
        self.shut_down_while(|| std::thread::sleep(POLL_INTERVAL))
    }

    /// The same, and does this again and again meanwhile.
    pub(crate) fn shut_down_while(&mut self, meanwhile: impl Fn()) -> Result<(), DrillError> {
        self.launcher.signal(Signal::TERM);
        let since = Instant::now();
        while !self.has_exited()? {
            if since.elapsed() > RECOVERY_TIMEOUT {
                let log = self.log.display();
                return Err(of_subject(format!("a coordinator did not stop after SIGTERM; see {log}")));
            }
            meanwhile();
        }
        Ok(())
    }

    /// SIGSTOP.
    pub(crate) fn pause(&self) {
        self.launcher.signal(Signal::STOP);
    }

    /// SIGCONT.
    pub(crate) fn resume(&self) {
        self.launcher.signal(Signal::CONT);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
