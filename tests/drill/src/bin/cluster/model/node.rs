//! One coordinator of the cluster test, in a child process.
//!
//! [`NodeArgs`] runs inside that process. [`Node`] is the test's side, and has the means to inject faults: a `Launcher`
//! starts and signals the process, a `FakeClock` shifts the time that it sees, and all of its connections pass through
//! TCP proxies ([`Cutter`]).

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
use ratified::{ApiOptions, CoordinatorApi, spi::RetryDelays};
use ratified_coordinator::{Coordinator, spi::Sources};
use ratified_drill::{CrashTestError, other_error};
use ratified_protocol::ClusterResponse;
use ratified_servers::{
    Cutter, Etcd,
    clock::FakeClock,
    launcher::{Launcher, Signal},
    process::reserved_port,
};
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
};

use super::cluster::{CLUSTER_SIZE, RECOVERY_TIMEOUT};

/// The coordinators divide their clients into this many *partitions*, each of which has one coordinator as its owner.
/// The test's workload, [`super::prober`], has a client in each.
const PARTITIONS: u16 = 8;
/// The pause between two checks for the exit of the process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a coordinator may take to report its view of the cluster.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// The command line of a coordinator's process.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Set a configuration key.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl NodeArgs {
    /// Runs a coordinator until it gets SIGTERM or fails.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        let parse_setting =
            |text: &String| text.split_once('=').map(|(key, value)| (key.to_owned(), OsString::from(value)));
        let flags = self.set.iter().filter_map(parse_setting).collect();
        let mut sigterm = signal(SignalKind::terminate())?;
        // Build the configuration from the `--set` flags alone, without a file or environment variables.
        let config = Sources { flags, ..Sources::default() }.resolve()?;
        let coordinator = tokio::select! {
            started = Coordinator::start(config) => started?,
            _ = sigterm.recv() => return Ok(()),
        };
        tokio::select! {
            _ = coordinator.wait() => {}
            _ = sigterm.recv() => {}
        }
        Ok(coordinator.shutdown().await?)
    }
}

/// A coordinator that can be stopped, and restarted at the same address.
pub(crate) struct Node {
    /// The proxy through which clients and the other coordinators reach this one.
    pub(crate) proxy: Cutter,
    /// The proxies through which this coordinator reaches etcd, one for each member.
    pub(crate) etcd_links: Vec<Cutter>,
    pub(crate) clock: FakeClock,
    /// A client that is configured with only this coordinator's URL.
    api: CoordinatorApi,
    dir: PathBuf,
    log: PathBuf,
    args: Vec<String>,
    launcher: Launcher,
}

fn process_error(source: std::io::Error) -> CrashTestError {
    CrashTestError::Process { name: "coordinator", source }
}

fn localhost(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

impl Node {
    /// Starts coordinator `number` and its proxies. Its files are in `dir`, which must be an absolute path.
    pub(crate) fn start(number: usize, etcd: &Etcd, lease_ttl: u64, dir: &Path) -> Result<Self, CrashTestError> {
        // The coordinator listens at `listen`, but advertises its proxy's address, so all requests pass the proxy.
        let listen = localhost(reserved_port());
        let proxy = Cutter::start_at(localhost(reserved_port()), listen);
        let etcd_links: Vec<_> = (0..CLUSTER_SIZE).map(|member| Cutter::start(etcd.address(member))).collect();
        let endpoints: Vec<_> =
            etcd_links.iter().map(|link| format!("{}://{}", etcd.scheme(), link.address())).collect();
        let settings = [
            format!("listen={listen}"),
            format!("advertise_url=http://{}", proxy.address()),
            "store=etcd".to_owned(),
            format!("etcd_endpoints={}", endpoints.join(",")),
            format!("lease_ttl_seconds={lease_ttl}"),
            format!("partitions={PARTITIONS}"),
            // Rebalance at once, so that a restarted coordinator gets its share of the partitions before the next
            // fault.
            "rebalance_delay_seconds=0".to_owned(),
            "etcd_request_timeout_ms=1000".to_owned(),
            // One of the coordinators compacts etcd's history each time this interval has passed. The test usually
            // kills a coordinator within a minute. With a longer interval none would live to compact, and etcd would
            // keep growing.
            "etcd_compact_interval_seconds=5".to_owned(),
            // Each partition is stored as a log in etcd. Compact ("fold") those logs often, so that some faults
            // interrupt a compaction.
            "fold_log_bytes=65536".to_owned(),
        ];
        let args =
            settings.into_iter().chain(etcd.settings().to_vec()).flat_map(|pair| ["--set".to_owned(), pair]).collect();
        let delays = RetryDelays { first: POLL_INTERVAL, longest: POLL_INTERVAL * 10 };
        let options = ApiOptions::default().request_timeout(VIEW_TIMEOUT).call_deadline(VIEW_TIMEOUT).delays(delays);
        let api = CoordinatorApi::with_options(&format!("http://{}", proxy.address()), options).map_err(other_error)?;
        let clock = FakeClock::new(&dir.join(format!("clock-{number}")));
        let log = dir.join(format!("node-{number}.log"));
        let launcher = Launcher::at(listen, log.clone());
        let mut node = Self { proxy, etcd_links, clock, api, dir: dir.to_owned(), log, args, launcher };
        node.restart()?;
        Ok(node)
    }

    /// Starts the process, which must not be running, and lets its proxy accept connections.
    pub(crate) fn restart(&mut self) -> Result<(), CrashTestError> {
        // Run this same executable with the subcommand `node`, under libfaketime so that the test can shift its clock.
        let mut command = self.clock.around().command(&std::env::current_exe().map_err(process_error)?);
        command.arg("node").args(&self.args).current_dir(&self.dir);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        // Send the process's stderr to its log file.
        self.launcher.prepare(&mut command).map_err(process_error)?;
        // Ctrl-C goes to the test's whole process group. The test then still needs the coordinators to stop its
        // workload cleanly, so each gets a process group of its own.
        self.launcher.spawn(command.process_group(0)).map_err(process_error)?;
        self.proxy.reopen();
        Ok(())
    }

    /// Restarts the coordinator if it has exited by itself, as a supervisor would. Returns whether it had exited.
    pub(crate) fn restart_if_exited(&mut self) -> Result<bool, CrashTestError> {
        // The launcher has no process id if the test itself has ended the process.
        let has_exited = self.launcher.id().is_some() && self.has_exited()?;
        if has_exited {
            self.restart()?;
        }
        Ok(has_exited)
    }

    /// Returns whether the process is gone, and cleans up after an exit that was not noticed before.
    fn has_exited(&mut self) -> Result<bool, CrashTestError> {
        let Some(id) = self.launcher.id() else { return Ok(true) };
        let has_exited = self.launcher.try_wait().map_err(process_error)?.is_some();
        if has_exited {
            self.clean_up_after_exit(id);
        }
        Ok(has_exited)
    }

    /// Closes the proxy, so that connections fail as they would at a dead process. Also removes the shared memory that
    /// libfaketime has left for the process `id`, because a later process may reuse that id.
    fn clean_up_after_exit(&self, id: u32) {
        self.proxy.close();
        FakeClock::forget(id);
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.proxy.address())
    }

    /// Returns the members and partition owners that this coordinator reports, or `None` if the request fails.
    pub(crate) fn cluster_view(&self, runtime: &Handle) -> Option<ClusterResponse> {
        runtime.block_on(self.api.cluster()).ok()
    }

    /// Sends SIGKILL, unless the process is already gone.
    pub(crate) fn kill(&mut self) -> Result<(), CrashTestError> {
        let Some(id) = self.launcher.id() else { return Ok(()) };
        self.launcher.kill().map_err(process_error)?;
        self.clean_up_after_exit(id);
        Ok(())
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub(crate) fn shut_down(&mut self) -> Result<(), CrashTestError> {
        self.shut_down_while(|| std::thread::sleep(POLL_INTERVAL))
    }

    /// Sends SIGTERM, and calls `meanwhile` repeatedly until the process has exited.
    pub(crate) fn shut_down_while(&mut self, meanwhile: impl Fn()) -> Result<(), CrashTestError> {
        self.launcher.signal(Signal::TERM);
        let started = Instant::now();
        while !self.has_exited()? {
            if started.elapsed() > RECOVERY_TIMEOUT {
                let log = self.log.display();
                return Err(other_error(format!("a coordinator did not stop after SIGTERM; see {log}")));
            }
            meanwhile();
        }
        Ok(())
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&self) {
        self.launcher.signal(Signal::STOP);
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&self) {
        self.launcher.signal(Signal::CONT);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
