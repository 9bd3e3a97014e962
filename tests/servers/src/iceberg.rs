//! Iceberg REST catalogs: Apache's own over a local directory, and the one in SeaweedFS.

use std::{
    env,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use tempfile::TempDir;

use crate::{
    SeaweedFs,
    program::target,
    shared::{self, Detached, Home},
};

const LAUNCHER: &str = include_str!("../iceberg/Catalog.java");
const IDENTITIES: &str = r#"{"identities": [{"name": "admin", "actions": ["Admin", "Read", "Write", "List", "Tagging"],
    "credentials": [{"accessKey": "lake-key", "secretKey": "lake-secret"}]}]}"#;

/// An empty catalog that stops when it is dropped.
#[derive(Debug)]
pub struct IcebergCatalog {
    address: SocketAddr,
    server: Server,
}

#[derive(Debug)]
enum Server {
    /// The catalog stops when the control connection closes.
    Apache {
        _control: TcpStream,
        _warehouse: TempDir,
        _jvm: Home,
    },
    SeaweedFs(SeaweedFs),
}

impl IcebergCatalog {
    /// Fetches Apache's catalog with Maven if necessary, into `ICEBERG_JARS` or the target directory. Returns whether
    /// it is installed.
    pub fn install() -> bool {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/iceberg/fetch");
        Command::new(script).arg(jars()).status().is_ok_and(|status| status.success())
    }

    /// Starts Apache's catalog, with a local warehouse and no authentication.
    ///
    /// The tests of a run share one JVM. Each catalog in it has its own port, tables and warehouse.
    ///
    /// # Panics
    /// If it cannot be installed or started.
    pub fn apache() -> Self {
        let (jvm, ports) = shared::join("iceberg", start_jvm);
        let warehouse = tempfile::Builder::new().prefix("ratified-warehouse-").tempdir().unwrap();
        let mut control = TcpStream::connect((Ipv4Addr::LOCALHOST, ports[0])).unwrap();
        writeln!(control, "{}", warehouse.path().display()).unwrap();
        let address = (Ipv4Addr::LOCALHOST, read_port(&control, jvm.path())).into();
        Self { address, server: Server::Apache { _control: control, _warehouse: warehouse, _jvm: jvm } }
    }

    /// Starts SeaweedFS, with a warehouse in its S3 store. The catalog requires OAuth, and the store requires
    /// signatures.
    ///
    /// # Panics
    /// If it is not installed or does not start.
    pub fn seaweedfs() -> Self {
        let (server, address) = SeaweedFs::with_catalog(IDENTITIES, "lake");
        Self { address, server: Server::SeaweedFs(server) }
    }

    /// The address of the REST API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of the REST API.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The standard Iceberg client properties for this catalog and its store.
    pub fn properties(&self) -> Vec<(String, String)> {
        let Server::SeaweedFs(store) = &self.server else { return Vec::new() };
        let properties = [
            ("warehouse", "s3://lake/"),
            ("credential", "lake-key:lake-secret"),
            ("oauth2-server-uri", &format!("{}/v1/oauth/tokens", self.url())),
            ("s3.endpoint", &format!("http://{}", store.address())),
            ("s3.region", "us-east-1"),
            ("s3.access-key-id", "lake-key"),
            ("s3.secret-access-key", "lake-secret"),
        ];
        properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }
}

#[allow(clippy::zombie_processes, reason = "the JVM outlives this process")]
fn start_jvm() -> Detached {
    let is_current = fs::read_to_string(jars().join("Catalog.java")).is_ok_and(|installed| installed == LAUNCHER);
    assert!(is_current || IcebergCatalog::install(), "cannot install the Iceberg catalog; it needs JDK 17 and Maven");
    let dir = tempfile::Builder::new().prefix("ratified-iceberg-").tempdir().unwrap();
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m", "-Xlog:disable"]);
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    java.arg(format!("-Djava.io.tmpdir={}", dir.path().display()));
    java.arg(format!("-XX:SharedArchiveFile={}", jars().join("classes.jsa").display()));
    java.arg("-cp").arg(jars().join("*")).args(["Catalog", "--shared"]);
    // The catalog writes the metadata of a table in S3 to a relative path.
    java.current_dir(dir.path());
    java.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(dir.path().join("log")).unwrap());
    let mut child = java.spawn().expect("Java is installed");
    let port = read_port(child.stdout.take().unwrap(), dir.path());
    Detached { id: child.id(), dir: dir.keep(), ports: vec![port] }
}

fn read_port(from: impl Read, jvm_dir: &Path) -> u16 {
    let mut line = String::new();
    BufReader::new(from).read_line(&mut line).unwrap();
    let log = || fs::read_to_string(jvm_dir.join("log")).unwrap();
    line.trim().parse().unwrap_or_else(|_| panic!("the catalog did not start\n{}", log()))
}

fn jars() -> PathBuf {
    let jars = env::var_os("ICEBERG_JARS").map_or_else(|| target().join("iceberg-jars"), PathBuf::from);
    std::path::absolute(jars).unwrap()
}
