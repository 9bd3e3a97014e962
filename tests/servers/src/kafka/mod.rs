//! Runs a local Kafka node or cluster, from the jars that `scripts/test` fetches. Each node is both a broker and a
//! KRaft controller.

mod console_consumer;
mod hanging;
mod late_end;
mod leaders;
mod lost_response;
mod shared;
mod topics;

use std::{
    env,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use rustix::process::Signal;

pub use self::{
    console_consumer::Record,
    late_end::LateEnd,
    lost_response::LostResponse,
    topics::{Operation, Resource},
};
use crate::shared::Home;
use crate::{
    cutter::Cutter,
    process::{reserved_port, signal, terminate, wait_for},
    program::target,
    proxy::Meter,
};

/// The user name and password for [`Kafka::login_address`].
pub const LOGIN: [&str; 2] = ["shop", "open sesame"];

/// How many times to try new ports, because another process may take one before Kafka binds it.
const PORT_ATTEMPTS: u32 = 5;
/// A node logs this once it serves requests.
const STARTED_MESSAGE: &str = "Kafka Server started";
/// The file with a new node's initial metadata, relative to its data directory.
const BOOTSTRAP: &str = "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint";
/// The copy of that file that `scripts/kafka-jars` saves next to the jars.
const CACHED_BOOTSTRAP: &str = "bootstrap.checkpoint";
/// JVM options that favour a cheap start over peak speed, because the start takes most of a test's CPU time.
const LIGHT_JVM: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"];
const QUIET: [&str; 2] =
    ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"];

/// A cluster whose nodes can be killed, stopped, paused, and restarted on the same data and ports. Its client listener
/// has no authentication. Dropping it kills the nodes, and prints their logs if the test has failed.
///
/// Starting a node takes several seconds of CPU time. A test that does not disturb the broker should use the
/// [shared](Self::shared) one, with unique topic names.
#[derive(Debug)]
pub struct Kafka {
    dir: Home,
    cluster_id: String,
    /// Additional lines of `server.properties`.
    settings: Vec<String>,
    /// The JVM options.
    jvm: &'static [&'static str],
    nodes: Vec<Node>,
}

/// The ports and the process of one node.
#[derive(Debug)]
struct Node {
    client: u16,
    controller: u16,
    /// The listener to which a proxy forwards.
    behind_proxy: u16,
    /// The port that this listener advertises, on which a test starts the proxy.
    proxy: u16,
    /// The SASL listener.
    login: u16,
    /// `None` while the node is down, and for the shared broker.
    child: Option<Child>,
}

impl Node {
    fn new() -> Self {
        let [client, controller, behind_proxy, proxy, login] = std::array::from_fn(|_| reserved_port());
        Self { client, controller, behind_proxy, proxy, login, child: None }
    }

    fn id(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }
}

impl Kafka {
    /// Returns whether Java and the jars are installed.
    pub fn is_installed() -> bool {
        find_jars().is_some() && Command::new("java").arg("-version").output().is_ok()
    }

    /// Fetches missing jars with Maven, as `scripts/test` does. Returns whether Kafka is then installed.
    pub fn install() -> bool {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/kafka-jars");
        let fetched = Command::new(script).arg(jars_dir()).status();
        fetched.is_ok_and(|status| status.success()) && Self::is_installed()
    }

    /// Starts one empty node.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    pub fn start() -> Self {
        Self::cluster(1)
    }

    /// Starts an empty cluster. With three nodes, topics have three replicas, two of which must be in sync.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn cluster(nodes: usize) -> Self {
        Self::start_with(nodes, &[])
    }

    /// Starts a cluster with additional lines in `server.properties`, such as `message.max.bytes=2000`.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_with(nodes: usize, settings: &[&str]) -> Self {
        Self::start_with_jvm(nodes, settings, &LIGHT_JVM)
    }

    /// Starts a cluster for a benchmark, with the JIT compiler and the heap size that Kafka's own scripts use.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_for_benchmark(nodes: usize, settings: &[&str]) -> Self {
        Self::start_with_jvm(nodes, settings, &["-XX:+UseG1GC", "-Xmx1g", "-Xms1g"])
    }

    fn start_with_jvm(nodes: usize, settings: &[&str], jvm: &'static [&'static str]) -> Self {
        let settings: Vec<_> = settings.iter().map(|&line| line.to_owned()).collect();
        let mut log = String::new();
        for _ in 0..PORT_ATTEMPTS {
            let dir = tempfile::Builder::new().prefix("ratified-kafka-").tempdir().unwrap();
            let nodes = (0..nodes).map(|_| Node::new()).collect();
            let mut kafka =
                Self { dir: Home::Own(dir), cluster_id: random_id(), settings: settings.clone(), jvm, nodes };
            for node in 0..kafka.nodes.len() {
                kafka.format(node);
            }
            for node in 0..kafka.nodes.len() {
                kafka.launch(node);
            }
            if (0..kafka.nodes.len()).all(|node| kafka.wait_until_serving(node)) {
                return kafka;
            }
            log = (0..kafka.nodes.len()).map(|node| kafka.log(node)).collect();
        }
        panic!("Kafka did not start\n{log}");
    }

    /// Returns the value for `bootstrap.servers`, which stays the same across restarts.
    pub fn brokers(&self) -> String {
        let addresses: Vec<_> = (0..self.nodes.len()).map(|node| self.address(node).to_string()).collect();
        addresses.join(",")
    }

    /// Returns the client address of one node.
    pub fn address(&self, node: usize) -> SocketAddr {
        local(self.nodes[node].client)
    }

    /// Returns the address of a node's listener that requires SASL/PLAIN with [`LOGIN`], without TLS.
    pub fn login_address(&self, node: usize) -> SocketAddr {
        local(self.nodes[node].login)
    }

    /// Starts a fault-injecting proxy for a node. A client with its address in `bootstrap.servers` reaches every node
    /// only through that node's proxy.
    ///
    /// # Panics
    /// When the node has a proxy already.
    pub fn cutter(&self, node: usize) -> Cutter {
        let Node { proxy, behind_proxy, .. } = self.nodes[node];
        Cutter::start_at(local(proxy), local(behind_proxy))
    }

    /// Like [`cutter`](Self::cutter), for a proxy that records requests.
    ///
    /// # Panics
    /// When the node has a proxy already.
    pub fn meter(&self, node: usize) -> Meter {
        let Node { proxy, behind_proxy, .. } = self.nodes[node];
        Meter::start_at(local(proxy), local(behind_proxy), std::time::Duration::ZERO)
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Panics
    /// When the node is not running.
    pub fn kill(&mut self, node: usize) {
        let mut child = self.nodes[node].child.take().expect("the node runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the controlled shutdown, in which other nodes take over as leaders if they can.
    ///
    /// # Panics
    /// When the node is not running, or does not exit.
    pub fn stop(&mut self, node: usize) {
        let child = self.nodes[node].child.as_mut().expect("the node runs");
        terminate(child.id());
        wait_for("Kafka to exit", || child.try_wait().unwrap());
        self.nodes[node].child = None;
    }

    /// Restarts a node on its data, and waits until it serves requests. That needs a running majority.
    ///
    /// # Panics
    /// When the node is already running, or does not start.
    pub fn start_again(&mut self, node: usize) {
        self.launch(node);
        assert!(self.wait_until_serving(node), "the node exited while starting\n{}", self.log(node));
    }

    /// Freezes a node with SIGSTOP. Its connections stay open.
    ///
    /// # Panics
    /// When the node is not running.
    pub fn pause(&self, node: usize) {
        signal(self.nodes[node].id(), Signal::STOP);
    }

    /// Resumes a [paused](Self::pause) node with SIGCONT.
    ///
    /// # Panics
    /// When the node is not running.
    pub fn resume(&self, node: usize) {
        signal(self.nodes[node].id(), Signal::CONT);
    }

    /// Creates a topic with a replica on every node, and waits until it accepts writes. An example of a setting is
    /// `("cleanup.policy", "compact")`.
    ///
    /// # Panics
    /// When Kafka rejects the request, or a node is down.
    pub fn create_topic(&self, topic: &str, partitions: u32, settings: &[(&str, &str)]) {
        let replicas = self.nodes.len();
        let created = topics::create(self.address(0), topic, partitions, replicas, settings);
        created.unwrap_or_else(|error| panic!("cannot create the topic {topic}: {error}"));
        for partition in 0..partitions {
            for node in 0..replicas {
                let dir = self.data(node).join(format!("{topic}-{partition}"));
                wait_for("a partition to be created", || dir.is_dir().then_some(()));
            }
        }
    }

    /// Allows a user these operations on all resources whose names start with `prefix`.
    ///
    /// # Panics
    /// If the broker has no authorizer.
    pub fn allow(&self, user: &str, resource: Resource, prefix: &str, operations: &[Operation]) {
        for operation in operations {
            topics::allow(self.address(0), user, resource, prefix, *operation);
        }
    }

    /// Reads a whole topic with Kafka's console consumer in `read_committed` mode, and so waits for open transactions
    /// to end. Returns the records sorted by partition and offset.
    ///
    /// # Panics
    /// When the consumer does not reach the end of the topic.
    pub fn consume_committed(&self, topic: &str) -> Vec<Record> {
        let mut command = self.java();
        command.args(LIGHT_JVM);
        console_consumer::consume(command, &self.brokers(), topic)
    }

    /// Returns a node's log since its last start.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("{node}.log"))).unwrap_or_default()
    }

    /// Returns the version of the jars.
    ///
    /// # Panics
    /// When the jars are missing.
    pub fn version() -> String {
        let names = fs::read_dir(jars()).unwrap().filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut versions =
            names.filter_map(|name| Some(name.strip_prefix("kafka-clients-")?.strip_suffix(".jar")?.to_owned()));
        versions.next().expect("kafka-clients is among the jars")
    }

    /// Returns a node's data directory.
    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("{node}.data"))
    }

    /// Returns a `java` command with Kafka's class path, to which the caller adds the main class.
    fn java(&self) -> Command {
        let mut command = java();
        command.current_dir(self.dir.path());
        command
    }

    /// Writes the files that `kafka-storage format` would write, without starting a JVM for each node.
    fn format(&self, node: usize) {
        let data = self.data(node);
        let bootstrap = data.join(BOOTSTRAP);
        fs::create_dir_all(bootstrap.parent().unwrap()).unwrap();
        fs::write(bootstrap, bootstrap_records()).unwrap();
        let cluster_id = &self.cluster_id;
        let directory_id = random_id();
        let meta = format!("version=1\ncluster.id={cluster_id}\nnode.id={node}\ndirectory.id={directory_id}\n");
        fs::write(data.join("meta.properties"), meta).unwrap();
    }

    fn launch(&mut self, node: usize) {
        assert!(self.nodes[node].child.is_none(), "the node is already running");
        let path = |kind| self.dir.path().join(format!("{node}.{kind}"));
        let voters: Vec<_> = self.nodes.iter().map(|node| node.controller).collect();
        let mut properties = properties(node, &self.nodes[node], &voters, &self.data(node));
        for line in &self.settings {
            properties += &format!("{line}\n");
        }
        fs::write(path("properties"), properties).unwrap();
        // The log is truncated, so that an earlier start's `STARTED_MESSAGE` does not count for this one.
        let log = File::create(path("log")).unwrap();
        let mut command = self.java();
        command.args(self.jvm).args(QUIET).arg("kafka.Kafka").arg(path("properties"));
        let output = log.try_clone().unwrap();
        let child = command.stdin(Stdio::null()).stdout(output).stderr(log).spawn().unwrap();
        self.nodes[node].child = Some(child);
    }

    /// Waits until the node serves requests. Returns `false` if it exits instead.
    fn wait_until_serving(&mut self, node: usize) -> bool {
        let log = self.dir.path().join(format!("{node}.log"));
        let child = self.nodes[node].child.as_mut().expect("the node runs");
        let is_serving = wait_for("Kafka to serve", || match child.try_wait().unwrap() {
            Some(_) => Some(false),
            None => fs::read_to_string(&log).unwrap_or_default().contains(STARTED_MESSAGE).then_some(true),
        });
        if !is_serving {
            self.nodes[node].child = None;
        }
        is_serving
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].child.is_some() {
                self.kill(node);
            }
            if std::thread::panicking() {
                let log = self.log(node);
                let lines: Vec<_> = log.lines().collect();
                eprintln!("--- log of Kafka {node} ---\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
            }
        }
    }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Returns a `server.properties` for a quick start and little background work. A killed node loses its partitions after
/// three seconds. The timeout is no shorter because a busy node may need more than one second for a heartbeat.
fn properties(id: usize, node: &Node, controllers: &[u16], data: &Path) -> String {
    let Node { client, controller, behind_proxy, proxy, login, .. } = node;
    let [name, password] = LOGIN;
    let voters: Vec<_> = controllers.iter().enumerate().map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
    let voters = voters.join(",");
    let data = data.display();
    let replicas = controllers.len().min(3);
    let in_sync = replicas.div_ceil(2);
    format!(
        "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\nlog.dirs={data}\n\
         listeners=CLIENT://127.0.0.1:{client},PROXY://127.0.0.1:{behind_proxy},LOGIN://127.0.0.1:{login},\
         CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=CLIENT://127.0.0.1:{client},PROXY://127.0.0.1:{proxy},LOGIN://127.0.0.1:{login}\n\
         listener.security.protocol.map=CLIENT:PLAINTEXT,PROXY:PLAINTEXT,LOGIN:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         sasl.enabled.mechanisms=PLAIN\nlistener.name.login.plain.sasl.jaas.config=\
         org.apache.kafka.common.security.plain.PlainLoginModule required user_{name}=\"{password}\";\n\
         controller.listener.names=CONTROLLER\ninter.broker.listener.name=CLIENT\n\
         auto.create.topics.enable=false\nbroker.rack=zone{id}\n\
         default.replication.factor={replicas}\nmin.insync.replicas={in_sync}\n\
         offsets.topic.num.partitions=1\noffsets.topic.replication.factor={replicas}\n\
         transaction.state.log.num.partitions=1\ntransaction.state.log.replication.factor={replicas}\n\
         transaction.state.log.min.isr={in_sync}\ntransaction.abort.timed.out.transaction.cleanup.interval.ms=500\n\
         group.initial.rebalance.delay.ms=0\ngroup.min.session.timeout.ms=1000\n\
         broker.heartbeat.interval.ms=250\nbroker.session.timeout.ms=3000\n\
         num.network.threads=1\nnum.io.threads=2\nbackground.threads=2\n\
         log.cleaner.threads=1\nlog.cleaner.dedupe.buffer.size=2097152\n"
    )
}

/// Returns the directory for the jars, which may not exist: `KAFKA_JARS`, or else `kafka` in the target directory.
fn jars_dir() -> PathBuf {
    env::var_os("KAFKA_JARS").map_or_else(|| target().join("kafka"), PathBuf::from)
}

fn find_jars() -> Option<PathBuf> {
    // Java uses the class data archive only with the class path that built it, and scripts/test uses the canonical one.
    fs::canonicalize(jars_dir()).ok()
}

fn jars() -> PathBuf {
    find_jars().unwrap_or_else(|| {
        panic!("Kafka's jars are missing; run scripts/test downloads, or set KAFKA_JARS to their directory")
    })
}

fn java() -> Command {
    let jars = jars();
    let mut command = Command::new("java");
    let archive = jars.join("classes.jsa");
    if archive.exists() {
        // `-Xlog:disable` keeps the JVM's warnings about the archive out of the program's output.
        command.arg("-Xlog:disable").arg(format!("-XX:SharedArchiveFile={}", archive.display()));
    }
    command.arg("-cp").arg(env::join_paths([jars.join("*"), shared::plugins()]).unwrap());
    command
}

/// Returns the initial metadata that Kafka's storage tool writes. It is the same for every cluster, so it is cached.
fn bootstrap_records() -> &'static [u8] {
    static RECORDS: OnceLock<Vec<u8>> = OnceLock::new();
    RECORDS.get_or_init(|| {
        if let Ok(cached) = fs::read(jars().join(CACHED_BOOTSTRAP)) {
            return cached;
        }
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("properties");
        let data = dir.path().join("data");
        fs::write(&config, properties(0, &Node::new(), &[1], &data)).unwrap();
        let mut command = java();
        command.args(LIGHT_JVM).args(QUIET).args(["kafka.tools.StorageTool", "format", "--cluster-id", &random_id()]);
        let output = command.arg("--config").arg(config).output().unwrap();
        fs::read(data.join(BOOTSTRAP)).unwrap_or_else(|error| {
            panic!("cannot format Kafka's storage: {error}\n{}", String::from_utf8_lossy(&output.stderr))
        })
    })
}

/// Returns a random id in Kafka's format: 16 bytes as 22 characters of Base64.
fn random_id() -> String {
    let digits = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().replace('-', "");
    format!("{}A", &digits[..21])
}
