//! Apache Pulsar: a standalone broker, or two brokers over ZooKeeper.

mod restore;
mod tool;

use std::{
    env,
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::{
    Authority,
    process::reserved_port,
    program::target,
    shared::{self, Detached, Home},
    tally,
};

const START_TIMEOUT: Duration = Duration::from_secs(240);
const LIGHT_JVM: &str = "-Xmx512m -XX:MaxDirectMemorySize=384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1";
const OPENED_PACKAGES: &str = "java.base/java.io java.base/java.nio java.base/java.util.zip java.base/sun.net \
     java.base/jdk.internal.misc java.base/jdk.internal.platform java.management/sun.management \
     jdk.management/com.sun.management.internal";
/// Apart from transactions and a prompt check of quotas, these only fit the broker to one machine.
const SETTINGS: &str = "clusterName=standalone
bindAddress=127.0.0.1
advertisedAddress=127.0.0.1
listeningInterface=lo
allowLoopback=true
allowEphemeralPorts=true
managedLedgerDefaultEnsembleSize=1
managedLedgerDefaultWriteQuorum=1
managedLedgerDefaultAckQuorum=1
diskUsageThreshold=0.99
diskUsageWarnThreshold=0.99
transactionCoordinatorEnabled=true
backlogQuotaCheckIntervalInSeconds=2
";
const SINGLE_BROKER: &str = "loadManagerClassName=org.apache.pulsar.broker.loadbalance.NoopLoadManager";
/// 32 bytes in Base64.
const TOKEN_SECRET: &str = "c2VjcmV0LW9mLXRoZS10ZXN0cy1vZi1yYXRpZmllZCE=";

/// A cluster that stops when it is dropped, unless it is [shared](Self::shared).
#[derive(Debug)]
pub struct Pulsar {
    nodes: Vec<Node>,
    dir: Home,
    jvm: &'static str,
    /// ZooKeeper's port, or 0 if there is only one broker.
    zookeeper: u16,
}

/// The ports and the process of one broker.
#[derive(Debug)]
struct Node {
    /// The port of `Tool.java`, which runs Apache's Java client inside the broker's JVM.
    tool: u16,
    service: u16,
    admin: u16,
    service_tls: u16,
    admin_tls: u16,
    bookie: u16,
    child: Option<Child>,
}

impl Node {
    fn at([tool, service, admin, service_tls, admin_tls, bookie]: [u16; 6]) -> Self {
        Self { tool, service, admin, service_tls, admin_tls, bookie, child: None }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Pulsar {
    /// The directory of the jars: `PULSAR_JARS`, or one in the target directory.
    pub fn jars() -> PathBuf {
        std::path::absolute(env::var_os("PULSAR_JARS").map_or_else(|| target().join("pulsar"), PathBuf::from)).unwrap()
    }

    /// Fetches the jars with Maven if necessary. Returns whether they are installed.
    pub fn install() -> bool {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/pulsar/fetch");
        Command::new(script).arg(Self::jars()).status().is_ok_and(|status| status.success())
    }

    /// Starts a broker with transactions and these further `name=value` settings.
    ///
    /// # Panics
    /// If it cannot be installed or started.
    pub fn start(settings: &[&str]) -> Self {
        Self::new(1, LIGHT_JVM).started(&[&[SINGLE_BROKER], settings].concat())
    }

    /// Like [`start`](Self::start), with the JVM's optimising compiler.
    pub fn start_for_benchmark() -> Self {
        Self::new(1, "-Xmx2g -XX:MaxDirectMemorySize=2g").started(&[SINGLE_BROKER])
    }

    /// Starts two brokers. The first one's process also has ZooKeeper and the bookie, so only the second can be killed.
    pub fn cluster() -> Self {
        Self::new(2, LIGHT_JVM)
            .started(&["metadataStoreSessionTimeoutMillis=10000", "loadBalancerSheddingEnabled=false"])
    }

    /// The broker that the tests of this run share. It cannot be killed.
    ///
    /// It also has TLS listeners, and checks [tokens](Self::token) and their permissions. A client without one may do
    /// anything. Ledgers roll over after 1,000 entries.
    pub fn shared() -> Self {
        let (dir, ports) = shared::join("pulsar", || {
            let mut started = Self::secured();
            let node = &mut started.nodes[0];
            let ports = vec![node.tool, node.service, node.admin, node.service_tls, node.admin_tls, node.bookie];
            Detached { id: node.child.take().unwrap().id(), ports, dir: started.dir.keep() }
        });
        Self { nodes: vec![Node::at(ports.try_into().unwrap())], dir, jvm: LIGHT_JVM, zookeeper: 0 }
    }

    /// A broker with the settings of the [shared](Self::shared) one, for one test.
    pub fn secured() -> Self {
        let new = Self::new(1, LIGHT_JVM);
        let authority = Authority::new("pulsar");
        let identity = authority.issue(new.dir.path(), "broker", &["127.0.0.1"]);
        let Node { service_tls, admin_tls, .. } = &new.nodes[0];
        authority.write(&new.authority());
        let secured = format!(
            "brokerServicePortTls={service_tls}\nwebServicePortTls={admin_tls}\ntlsCertificateFilePath={}\n\
                 tlsKeyFilePath={}\nauthenticationEnabled=true\nauthorizationEnabled=true\n\
                 authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken\n\
                 tokenSecretKey=data:;base64,{TOKEN_SECRET}\nanonymousUserRole=admin\nsuperUserRoles=admin\n\
                 authenticationRefreshCheckSeconds=2\nmanagedLedgerMaxEntriesPerLedger=1000\n\
                 managedLedgerMinLedgerRolloverTimeMinutes=0",
            identity.certificate.display(),
            identity.key.display()
        );
        new.started(&[SINGLE_BROKER, &secured])
    }

    fn new(brokers: usize, jvm: &'static str) -> Self {
        assert!(
            Self::jars().join("sources").exists() || Self::install(),
            "cannot install Pulsar; it needs JDK 17 and Maven"
        );
        let nodes = (0..brokers).map(|_| Node::at([(); 6].map(|()| reserved_port()))).collect();
        let dir = Home::Own(tempfile::Builder::new().prefix("ratified-pulsar-").tempdir().unwrap());
        Self { nodes, dir, jvm, zookeeper: if brokers > 1 { reserved_port() } else { 0 } }
    }

    fn started(mut self, settings: &[&str]) -> Self {
        for index in 0..self.nodes.len() {
            let Node { service, admin, .. } = self.nodes[index];
            let mut file =
                format!("{SETTINGS}brokerServicePort={service}\nwebServicePort={admin}\n{}\n", settings.join("\n"));
            if self.zookeeper != 0 {
                file += &format!("metadataStoreUrl=zk:127.0.0.1:{}\n", self.zookeeper);
            }
            // The bookie would read a repeated setting as a list.
            let last: std::collections::BTreeMap<_, _> = file.lines().filter_map(|line| line.split_once('=')).collect();
            let lines: String = last.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
            fs::write(self.file(index, "conf"), lines).unwrap();
            self.start_again(index);
        }
        self
    }

    fn file(&self, node: usize, extension: &str) -> PathBuf {
        self.dir.path().join(format!("broker-{node}.{extension}"))
    }

    /// Starts a broker that was killed, and waits until it serves requests.
    pub fn start_again(&mut self, node: usize) {
        let deadline = Instant::now() + START_TIMEOUT;
        let tool = (Ipv4Addr::LOCALHOST, self.nodes[node].tool);
        self.nodes[node].child = Some(self.spawn(node));
        let is_ready = |this: &Self| {
            TcpStream::connect(tool).is_ok() && this.try_admin_at(node, "GET", "v2/brokers/ready", "").is_ok()
        };
        while !is_ready(self) {
            let has_ended = self.nodes[node].child.as_mut().unwrap().try_wait().unwrap().is_some();
            let log = || fs::read_to_string(self.file(node, "log")).unwrap();
            assert!(!has_ended && Instant::now() < deadline, "the Pulsar broker did not start\n{}", log());
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn spawn(&self, node: usize) -> Child {
        let Node { tool, bookie, .. } = &self.nodes[node];
        let mut java = Command::new("java");
        java.args(self.jvm.split(' '))
            .args(OPENED_PACKAGES.split(' ').map(|package| format!("--add-opens={package}=ALL-UNNAMED")));
        java.args(["-Dotel.sdk.disabled=true", "-Djava.net.preferIPv4Stack=true", "-Dlog4j2.level=WARN"]);
        java.arg(format!("-Djava.io.tmpdir={}", self.dir.path().display())).arg("-cp").arg(Self::jars().join("*"));
        java.args(["Launcher", &tool.to_string(), &if node == 0 { self.zookeeper } else { 0 }.to_string()]);
        java.args([self.url_of(node), format!("http://127.0.0.1:{}", self.nodes[node].admin)]);
        java.args([if node == 0 { "standalone" } else { "broker" }, "-c"]).arg(self.file(node, "conf"));
        if node == 0 {
            java.args(["-nfw", "-nss", "-a", "127.0.0.1", "--bookkeeper-port", &bookie.to_string()]);
            if self.zookeeper != 0 {
                java.arg(format!("--metadata-url=zk:127.0.0.1:{}", self.zookeeper));
            }
        }
        let log = File::options().create(true).append(true).open(self.file(node, "log")).unwrap();
        java.current_dir(self.dir.path()).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        java.spawn().expect("Java is installed")
    }

    /// Kills a broker with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        let mut child = self.nodes[node].child.take().expect("the broker runs, and is not shared");
        child.kill().unwrap();
        child.wait().unwrap();
        tally::fault("SIGKILL Pulsar");
    }

    /// The number of brokers.
    pub fn brokers(&self) -> usize {
        self.nodes.len()
    }

    /// The service URL of the first broker.
    pub fn url(&self) -> String {
        self.url_of(0)
    }

    /// The service URL of a broker.
    pub fn url_of(&self, node: usize) -> String {
        format!("pulsar://127.0.0.1:{}", self.nodes[node].service)
    }

    /// The admin URL of the first broker.
    pub fn admin_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.nodes[0].admin)
    }

    /// The service and admin URLs of the shared broker's TLS listeners.
    pub fn tls_urls(&self) -> [String; 2] {
        let Node { service_tls, admin_tls, .. } = self.nodes[0];
        [format!("pulsar+ssl://127.0.0.1:{service_tls}"), format!("https://127.0.0.1:{admin_tls}")]
    }

    /// The certificate that signed the shared broker's.
    pub fn authority(&self) -> PathBuf {
        self.dir().join("authority.pem")
    }

    /// The directory of the brokers' data and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}
