//! Kafka, from the jars that `scripts/test` fetches: one node, or a cluster, each a broker and a controller.

mod hanging;
mod judge;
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
    judge::Record,
    late_end::LateEnd,
    lost_response::LostResponse,
    topics::{Operation, Resource},
};
use crate::shared::Home;
use crate::{
    cutter::Cutter,
    process::{lasting_port, signal, terminate, wait_for},
    program::target,
    proxy::Meter,
};

/// Name and password of the one who may log in, see [`Kafka::login_address`].
pub const LOGIN: [&str; 2] = ["shop", "open sesame"];

const PORT_ATTEMPTS: u32 = 5;
/// What a node says when it serves.
const STARTED: &str = "Kafka Server started";
/// What a new node's metadata begins with, below its data directory.
const BOOTSTRAP: &str = "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint";
/// The same beside the jars, where `scripts/kafka-jars` keeps it.
const KEPT_BOOTSTRAP: &str = "bootstrap.checkpoint";
/// A start is most of what a test needs of the machine: a compiler and a collector that are cheap at once.
const FRUGAL: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"];
const QUIET: [&str; 2] =
    ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"];

/// Nodes that can be killed, stopped, paused, and started again on the same data and ports. Anybody on this host may read and write.
/// They are killed when dropped; their logs are printed if the test fails.
///
/// A node starts in a few seconds of processor time: tests that do it no harm should [share](Self::shared) one, and name their topics apart.
#[derive(Debug)]
pub struct Kafka {
    dir: Home,
    cluster_id: String,
    /// Further lines of `server.properties`.
    settings: Vec<String>,
    jvm: &'static [&'static str],
    nodes: Vec<Node>,
}

#[derive(Debug)]
struct Node {
    client: u16,
    controller: u16,
    /// Where it listens for those who come through a proxy, and where they connect.
    behind_proxy: u16,
    proxy: u16,
    login: u16,
    child: Option<Child>,
}

impl Node {
    fn new() -> Self {
        let [client, controller, behind_proxy, proxy, login] = std::array::from_fn(|_| lasting_port());
        Self { client, controller, behind_proxy, proxy, login, child: None }
    }

    fn id(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }
}

impl Kafka {
    /// Whether Java and the jars are there to start one.
    pub fn is_installed() -> bool {
        found_jars().is_some() && Command::new("java").arg("-version").output().is_ok()
    }

    /// Fetches the jars that are missing, as `scripts/test` does, with Maven. Whether one can be started now.
    pub fn install() -> bool {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/kafka-jars");
        let fetched = Command::new(script).arg(place_of_jars()).status();
        fetched.is_ok_and(|status| status.success()) && Self::is_installed()
    }

    /// One node, empty and running.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    pub fn start() -> Self {
        Self::cluster(1)
    }

    /// So many nodes, empty and running. With three, topics have three replicas, two of which have to be in sync.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn cluster(nodes: usize) -> Self {
        Self::start_with(nodes, &[])
    }

    /// Nodes with these further lines in their `server.properties`: `message.max.bytes=2000`.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_with(nodes: usize, settings: &[&str]) -> Self {
        Self::launched(nodes, settings, &FRUGAL)
    }

    /// Nodes whose speed is measured: with the compiler and the memory that Kafka's own scripts give them.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_for_figures(nodes: usize, settings: &[&str]) -> Self {
        Self::launched(nodes, settings, &["-XX:+UseG1GC", "-Xmx1g", "-Xms1g"])
    }

    fn launched(nodes: usize, settings: &[&str], jvm: &'static [&'static str]) -> Self {
        let settings: Vec<_> = settings.iter().map(|&line| line.to_owned()).collect();
        let mut log = String::new();
        for _ in 0..PORT_ATTEMPTS {
            let dir = tempfile::Builder::new().prefix("ratified-kafka-").tempdir().unwrap();
            let nodes = (0..nodes).map(|_| Node::new()).collect();
            let mut kafka =
                Self { dir: Home::Own(dir), cluster_id: random_id(), settings: settings.clone(), jvm, nodes };
            (0..kafka.nodes.len()).for_each(|node| kafka.format(node));
            (0..kafka.nodes.len()).for_each(|node| kafka.launch(node));
            if (0..kafka.nodes.len()).all(|node| kafka.comes_to_serve(node)) {
                return kafka;
            }
            log = (0..kafka.nodes.len()).map(|node| kafka.log(node)).collect();
        }
        panic!("Kafka does not start\n{log}");
    }

    /// Where its clients connect, also while it does not run: the value of `bootstrap.servers`.
    pub fn brokers(&self) -> String {
        let addresses: Vec<_> = (0..self.nodes.len()).map(|node| self.address(node).to_string()).collect();
        addresses.join(",")
    }

    /// Where clients of one node connect.
    pub fn address(&self, node: usize) -> SocketAddr {
        local(self.nodes[node].client)
    }

    /// Where clients of one node connect that log in as [`LOGIN`]: by SASL's PLAIN, without TLS.
    pub fn login_address(&self, node: usize) -> SocketAddr {
        local(self.nodes[node].login)
    }

    /// A proxy in front of a node, once. Whoever has its address as `bootstrap.servers` reaches that node through it alone,
    /// and the other nodes of a cluster only through theirs.
    ///
    /// # Panics
    /// When there is one already.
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

    /// SIGKILL.
    ///
    /// # Panics
    /// When it does not run.
    pub fn kill(&mut self, node: usize) {
        let mut child = self.nodes[node].child.take().expect("the node runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// SIGTERM, and waits for its end: before that, others lead what it has led, if they can.
    ///
    /// # Panics
    /// When it does not run, or does not end.
    pub fn stop(&mut self, node: usize) {
        let child = self.nodes[node].child.as_mut().expect("the node runs");
        terminate(child.id());
        wait_for("Kafka to end", || child.try_wait().unwrap());
        self.nodes[node].child = None;
    }

    /// Starts it on the data it has, and waits until it serves: there has to be a majority.
    ///
    /// # Panics
    /// When it runs already, or does not start.
    pub fn start_again(&mut self, node: usize) {
        self.launch(node);
        assert!(self.comes_to_serve(node), "it ended at once\n{}", self.log(node));
    }

    /// SIGSTOP: it holds its connections, and does nothing.
    ///
    /// # Panics
    /// When it does not run.
    pub fn pause(&self, node: usize) {
        signal(self.nodes[node].id(), Signal::STOP);
    }

    /// SIGCONT, after [`pause`](Self::pause).
    ///
    /// # Panics
    /// When it does not run.
    pub fn resume(&self, node: usize) {
        signal(self.nodes[node].id(), Signal::CONT);
    }

    /// Makes a topic with these settings (`("cleanup.policy", "compact")`); every node has a replica. It can be written to
    /// when this returns.
    ///
    /// # Panics
    /// When that is refused, or not all nodes run.
    pub fn create_topic(&self, topic: &str, partitions: u32, settings: &[(&str, &str)]) {
        let replicas = self.nodes.len();
        let made = topics::create(self.address(0), topic, partitions, replicas, settings);
        made.unwrap_or_else(|why| panic!("the topic {topic} is not made: {why}"));
        let dirs = (0..partitions)
            .flat_map(|partition| (0..replicas).map(move |node| (node, partition)))
            .map(|(node, partition)| self.data(node).join(format!("{topic}-{partition}")));
        dirs.for_each(|dir| wait_for("a partition to be made", || dir.is_dir().then_some(())));
    }

    /// Allows a user these operations on all resources whose names start with `prefix`.
    ///
    /// # Panics
    /// If the broker has no authorizer.
    pub fn allow(&self, user: &str, resource: Resource, prefix: &str, operations: &[Operation]) {
        operations.iter().for_each(|operation| topics::allow(self.address(0), user, resource, prefix, *operation));
    }

    /// What Kafka's own console consumer reads of a topic from its beginning, as `read_committed`, partition by partition in
    /// the order of the offsets. It ends where the log does, once no transaction is open in it.
    ///
    /// # Panics
    /// When it does not get there.
    pub fn consume_committed(&self, topic: &str) -> Vec<Record> {
        let mut command = self.java();
        command.args(FRUGAL);
        judge::consume(command, &self.brokers(), topic)
    }

    /// What a node wrote to its log.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("{node}.log"))).unwrap_or_default()
    }

    /// The version of the jars.
    ///
    /// # Panics
    /// When they are not there.
    pub fn version() -> String {
        let names = fs::read_dir(jars()).unwrap().filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut versions =
            names.filter_map(|name| Some(name.strip_prefix("kafka-clients-")?.strip_suffix(".jar")?.to_owned()));
        versions.next().expect("kafka-clients is among the jars")
    }

    /// A node's data directory.
    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("{node}.data"))
    }

    /// Java, with everything it needs but the name of a program.
    fn java(&self) -> Command {
        let mut command = java();
        command.current_dir(self.dir.path());
        command
    }

    /// As `kafka-storage format` leaves a data directory.
    fn format(&self, node: usize) {
        let data = self.data(node);
        let bootstrap = data.join(BOOTSTRAP);
        fs::create_dir_all(bootstrap.parent().unwrap()).unwrap();
        fs::write(bootstrap, bootstrap_records()).unwrap();
        let (cluster_id, directory_id) = (&self.cluster_id, random_id());
        let meta = format!("version=1\ncluster.id={cluster_id}\nnode.id={node}\ndirectory.id={directory_id}\n");
        fs::write(data.join("meta.properties"), meta).unwrap();
    }

    fn launch(&mut self, node: usize) {
        assert!(self.nodes[node].child.is_none(), "it runs already");
        let path = |kind| self.dir.path().join(format!("{node}.{kind}"));
        let voters: Vec<_> = self.nodes.iter().map(|node| node.controller).collect();
        let mut properties = properties(node, &self.nodes[node], &voters, &self.data(node));
        self.settings.iter().for_each(|line| properties += &format!("{line}\n"));
        fs::write(path("properties"), properties).unwrap();
        // Of one start only, so that its end is not taken for another one's.
        let log = File::create(path("log")).unwrap();
        let mut command = self.java();
        command.args(self.jvm).args(QUIET).arg("kafka.Kafka").arg(path("properties"));
        let output = log.try_clone().unwrap();
        let child = command.stdin(Stdio::null()).stdout(output).stderr(log).spawn().unwrap();
        self.nodes[node].child = Some(child);
    }

    /// Whether it came to serve, as opposed to having ended.
    fn comes_to_serve(&mut self, node: usize) -> bool {
        let log = self.dir.path().join(format!("{node}.log"));
        let child = self.nodes[node].child.as_mut().expect("the node runs");
        let serves = wait_for("Kafka to serve", || match child.try_wait().unwrap() {
            Some(_) => Some(false),
            None => fs::read_to_string(&log).unwrap_or_default().contains(STARTED).then_some(true),
        });
        if !serves {
            self.nodes[node].child = None;
        }
        serves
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

/// A node that starts soon, does little by itself, and takes a killed one's place after three seconds: one that is busy may take
/// longer than one for a heartbeat.
fn properties(id: usize, node: &Node, controllers: &[u16], data: &Path) -> String {
    let Node { client, controller, behind_proxy, proxy, login, .. } = node;
    let [name, password] = LOGIN;
    let voters: Vec<_> = controllers.iter().enumerate().map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
    let (voters, data) = (voters.join(","), data.display());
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

/// Where the jars are, or belong: in `KAFKA_JARS`, else in `kafka` of the target directory.
fn place_of_jars() -> PathBuf {
    env::var_os("KAFKA_JARS").map_or_else(|| target().join("kafka"), PathBuf::from)
}

fn found_jars() -> Option<PathBuf> {
    // As scripts/test has it: classes are only taken from the archive for the same class path.
    fs::canonicalize(place_of_jars()).ok()
}

fn jars() -> PathBuf {
    found_jars().unwrap_or_else(|| {
        panic!(
            "the jars of Kafka are not there: run scripts/test downloads, or name a directory that has them in KAFKA_JARS"
        )
    })
}

fn java() -> Command {
    let jars = jars();
    let mut command = Command::new("java");
    let archive = jars.join("classes.jsa");
    if archive.exists() {
        // Java says nothing of classes that it does not take from there: what a program prints is all that it prints.
        command.arg("-Xlog:disable").arg(format!("-XX:SharedArchiveFile={}", archive.display()));
    }
    command.arg("-cp").arg(env::join_paths([jars.join("*"), shared::plugins()]).unwrap());
    command
}

/// The features of a new cluster, as Kafka's own tool writes them: the same for all, so it is asked once.
fn bootstrap_records() -> &'static [u8] {
    static RECORDS: OnceLock<Vec<u8>> = OnceLock::new();
    RECORDS.get_or_init(|| {
        if let Ok(kept) = fs::read(jars().join(KEPT_BOOTSTRAP)) {
            return kept;
        }
        let dir = tempfile::tempdir().unwrap();
        let (config, data) = (dir.path().join("properties"), dir.path().join("data"));
        fs::write(&config, properties(0, &Node::new(), &[1], &data)).unwrap();
        let mut command = java();
        command.args(FRUGAL).args(QUIET).args(["kafka.tools.StorageTool", "format", "--cluster-id", &random_id()]);
        let output = command.arg("--config").arg(config).output().unwrap();
        fs::read(data.join(BOOTSTRAP)).unwrap_or_else(|error| {
            panic!("Kafka's storage is not formatted: {error}\n{}", String::from_utf8_lossy(&output.stderr))
        })
    })
}

/// As Kafka writes one: 16 bytes in 22 characters.
fn random_id() -> String {
    let digits = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().replace('-', "");
    format!("{}A", &digits[..21])
}
