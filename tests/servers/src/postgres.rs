//! Runs a local PostgreSQL server from the distribution's package (Debian: `postgresql`), optionally with a standby or
//! PgBouncer. As in PostgreSQL's manual, a "cluster" is one server's data directory.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, DirBuilder, File},
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::{fs::DirBuilderExt, net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    process::{User, children_of, free_port, is_alive, kill_with_children, pause, reserved_port, wait_for},
    program::target,
    shared_memory::Segment,
};

/// How many times to try a new port, because another process may take one before PostgreSQL binds it.
const PORT_ATTEMPTS: u32 = 5;

/// A server that can be killed and restarted on the same data and port. It accepts only local connections, and its
/// [`SUPERUSER`] has no password. Dropping it kills the server, and prints its log if the test has failed.
#[derive(Debug)]
pub struct Postgres {
    /// The directory of `initdb`, `postgres` and the other programs.
    programs: PathBuf,
    dir: TempDir,
    /// The user that runs the server if the test runs as root, which PostgreSQL does not allow.
    user: Option<User>,
    port: u16,
    settings: BTreeMap<String, String>,
    child: Option<Child>,
}

/// The name of the superuser.
pub const SUPERUSER: &str = "tester";
/// An ordinary role that a [`Pooler`] admits. Tests create it themselves.
pub const JOB_ROLE: &str = "job";

impl Postgres {
    /// Returns whether PostgreSQL's server programs are installed.
    pub fn is_installed() -> bool {
        find_binaries().is_some_and(|programs| programs.join("initdb").is_file())
    }

    /// Starts a new cluster that allows 64 prepared transactions.
    ///
    /// # Panics
    /// When PostgreSQL is not installed, or does not start.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a new cluster with these `postgresql.conf` settings. Commits are synced, as they are by default.
    ///
    /// # Panics
    /// When PostgreSQL is not installed, or does not start.
    pub fn start_with(settings: &[(&str, &str)]) -> Self {
        Self::start_from(binaries(), settings)
    }

    /// Like [`start_with`](Self::start_with), with the PostgreSQL 18 in `PG18_BIN`. Put `postgres18` in the name of the
    /// test, so that `scripts/test` can skip it.
    ///
    /// # Panics
    /// When PostgreSQL 18 is not installed, or does not start.
    pub fn start_18(settings: &[(&str, &str)]) -> Self {
        let programs = env::var_os("PG18_BIN").map(PathBuf::from).filter(|dir| dir.join("initdb").is_file());
        let missing = "PostgreSQL 18 is not installed; set PG18_BIN to the directory of its initdb, or skip the tests \
            named postgres18";
        Self::start_from(programs.expect(missing), settings)
    }

    fn start_from(programs: PathBuf, settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-pg-").tempdir().unwrap();
        let user = User::unprivileged(&["postgres", "nobody"]);
        if let Some(user) = user {
            user.own(dir.path());
        }
        let mut merged: BTreeMap<_, _> = [("max_prepared_transactions", "64"), ("max_connections", "100")].into();
        merged.extend(settings.iter().copied());
        let settings = merged.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let mut postgres = Self { programs, dir, user, port: 0, settings, child: None };
        postgres.init();
        postgres.start_on_any_port();
        postgres
    }

    /// Changes a setting, for the next start.
    pub fn set(&mut self, key: &str, value: &str) {
        self.settings.insert(key.to_owned(), value.to_owned());
    }

    /// Returns the server's address, which stays the same across restarts.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Returns the URL of the default database, `postgres`.
    pub fn url(&self) -> String {
        self.url_at(self.address())
    }

    /// Returns the default database's URL with another address, such as a proxy's.
    pub fn url_at(&self, address: SocketAddr) -> String {
        format!("postgresql://{SUPERUSER}@{address}/postgres?sslmode=disable")
    }

    /// Runs statements in the default database, each in its own transaction. Returns one line per result row, with `|`
    /// between the columns.
    ///
    /// # Panics
    /// When one fails.
    pub fn sql(&self, statements: &str) -> String {
        self.try_sql(statements).unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    /// Like [`sql`](Self::sql), but returns a failure.
    ///
    /// # Errors
    /// The error message that `psql` printed.
    ///
    /// # Panics
    /// When the client cannot be run.
    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        let mut command = self.command("psql");
        command.args(["--no-psqlrc", "-qAt", "-v", "ON_ERROR_STOP=1", "-d"]).arg(self.url()).args(["-f", "-"]);
        let mut psql = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        psql.stdin.take().unwrap().write_all(statements.as_bytes()).unwrap();
        let output = psql.wait_with_output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim_end().to_owned();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Kills the postmaster and all its children with SIGKILL, so that none of them can clean up.
    ///
    /// # Panics
    /// When the server is not running.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the server runs");
        pause(child.id());
        let children = children_of(child.id());
        let segments = Segment::mapped_by(children.iter().copied().chain([child.id()]));
        kill_with_children(child.id());
        child.wait().unwrap();
        // The next start fails while any old process is still attached to the shared memory.
        wait_for("the server's processes to exit", || children.iter().all(|id| !is_alive(*id)).then_some(()));
        segments.iter().for_each(Segment::remove);
    }

    /// Restarts the server on its data, and waits until it accepts connections.
    ///
    /// # Panics
    /// When the server is already running, or does not start.
    pub fn start_again(&mut self) {
        assert!(self.child.is_none(), "the server is already running");
        self.try_start().unwrap_or_else(|status| panic!("PostgreSQL exited while starting: {status}\n{}", self.log()));
    }

    /// Kills the server and restarts it.
    pub fn crash(&mut self) {
        self.kill();
        self.start_again();
    }

    /// Performs a fast shutdown, and panics if a client delays it.
    pub fn shut_down(&mut self) {
        let output = self.command("pg_ctl").args(["stop", "-m", "fast", "-D"]).arg(self.data()).output().unwrap();
        assert!(output.status.success(), "pg_ctl: {}", String::from_utf8_lossy(&output.stderr));
        self.child.take().expect("the server runs").wait().unwrap();
    }

    /// Returns a stopped copy of this stopped cluster, with its replication slots, as from a disk snapshot.
    pub fn duplicate(&self) -> Self {
        assert!(self.child.is_none(), "stop the server first");
        let dir = tempfile::Builder::new().prefix("ratified-pg-").tempdir().unwrap();
        self.give(dir.path());
        let other = Self {
            programs: self.programs.clone(),
            dir,
            user: self.user,
            port: reserved_port(),
            settings: self.settings.clone(),
            child: None,
        };
        copy_cluster(&self.data(), &other.data(), self.user).unwrap();
        other
    }

    /// Starts a standby that streams from this server asynchronously.
    pub fn standby(&self) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-pg-").tempdir().unwrap();
        self.give(dir.path());
        let mut standby = Self {
            programs: self.programs.clone(),
            dir,
            user: self.user,
            port: 0,
            settings: self.settings.clone(),
            child: None,
        };
        let mut backup = standby.command("pg_basebackup");
        backup.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest", "-d", &self.url()]);
        let output = backup.arg("-D").arg(standby.data()).output().unwrap();
        assert!(output.status.success(), "pg_basebackup: {}", String::from_utf8_lossy(&output.stderr));
        standby.start_on_any_port();
        standby
    }

    /// Lets this standby replay all that the primary has written, and then stops its replication.
    pub fn fall_behind(&self, primary: &Self) {
        // The commit flushes the WAL of earlier asynchronous ones.
        let lsn =
            primary.sql("BEGIN; CREATE TABLE flush (); DROP TABLE flush; COMMIT; SELECT pg_current_wal_flush_lsn()");
        let is_true = |condition: &str| (self.sql(&format!("SELECT {condition}")) == "t").then_some(());
        wait_for("the standby to catch up", || is_true(&format!("pg_last_wal_replay_lsn() >= '{lsn}'")));
        self.sql("ALTER SYSTEM SET primary_conninfo = ''; SELECT pg_reload_conf()");
        wait_for("replication to stop", || is_true("NOT EXISTS (SELECT FROM pg_stat_wal_receiver)"));
    }

    /// Kills this primary and promotes its standby.
    pub fn fail_over_to(&mut self, standby: &Self) {
        self.kill();
        assert_eq!(standby.sql("SELECT pg_promote()"), "t");
    }

    /// Returns a URL with both this server and its standby, which connects to the current primary.
    pub fn url_with(&self, standby: &Self) -> String {
        let hosts = format!("{},{}", self.address(), standby.address());
        format!("postgresql://{SUPERUSER}@{hosts}/postgres?sslmode=disable&target_session_attrs=read-write")
    }

    /// Returns the SQL that recreates the default database with its rows.
    pub fn dump(&self) -> String {
        self.pg_dump(&[])
    }

    fn pg_dump(&self, options: &[&str]) -> String {
        let output = self.command("pg_dump").args(options).arg(self.url()).output().unwrap();
        assert!(output.status.success(), "pg_dump: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the command for a client program of the server's version, such as `pgbench`.
    pub fn program(name: &str) -> Command {
        Command::new(binaries().join(name))
    }

    /// Returns the SQL that creates the tables and types of the default database.
    pub fn schema(&self) -> String {
        self.pg_dump(&["--schema-only", "--no-publications"])
    }

    /// Returns the number of rows of a table or parenthesized query, and a checksum that ignores their order.
    pub fn checksum(&self, rows: &str) -> String {
        self.sql(&format!("SELECT count(*), sum(hashtextextended(whole::text, 0)) FROM {rows} AS whole"))
    }

    /// Returns whether the server has been started, and not stopped since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Returns the directory that contains the data directory. The server's user can read and write files in it.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Creates a directory that the server may use as a tablespace.
    ///
    /// # Panics
    /// When the directory cannot be created.
    pub fn make_dir(&self, name: &str) -> PathBuf {
        let dir = self.dir.path().join(name);
        fs::create_dir_all(&dir).unwrap();
        self.give(&dir);
        dir
    }

    /// Makes the server's user the owner of a file or directory.
    ///
    /// # Panics
    /// When `chown` fails.
    pub fn give(&self, path: &Path) {
        if let Some(user) = self.user {
            user.own(path);
        }
    }

    /// Enables TLS with a self-signed certificate for 127.0.0.1, and restarts. Returns the certificate as PEM.
    ///
    /// # Panics
    /// When `openssl` fails.
    pub fn enable_tls(&mut self) -> Vec<u8> {
        let certificate = self.dir.path().join("server.crt");
        let key = self.dir.path().join("server.key");
        let mut command = self.command_as_user("openssl".into());
        command.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]);
        command.args(["-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1", "-days", "2"]);
        command
            .args(["-addext", "basicConstraints=critical,CA:FALSE", "-keyout"])
            .arg(&key)
            .arg("-out")
            .arg(&certificate);
        let output = command.output().unwrap();
        assert!(output.status.success(), "openssl: {}", String::from_utf8_lossy(&output.stderr));
        for (setting, value) in [("ssl_cert_file", &certificate), ("ssl_key_file", &key)] {
            self.set(setting, &value.display().to_string());
        }
        self.set("ssl", "on");
        self.crash();
        fs::read(certificate).unwrap()
    }

    /// Starts PgBouncer in front of the server, with additional settings such as `pool_mode`. Its password for
    /// [`SUPERUSER`] and [`JOB_ROLE`] is `secret`.
    ///
    /// # Panics
    /// When PgBouncer is not installed, or does not start.
    pub fn pooler(&self, settings: &str) -> Pooler {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, reserved_port()));
        let port = address.port();
        let server_port = self.port;
        fs::write(self.dir().join("users"), format!("\"{SUPERUSER}\" \"secret\"\n\"{JOB_ROLE}\" \"secret\"\n"))
            .unwrap();
        let config = format!(
            "[databases]\npostgres = host=127.0.0.1 port={server_port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = md5\nauth_file = users\n{settings}\n"
        );
        let file = self.dir().join(format!("pooler-{port}.ini"));
        fs::write(&file, config).unwrap();
        let program = crate::s3::find_program("pgbouncer").unwrap_or_else(|| "/usr/sbin/pgbouncer".into());
        let child = self.command_as_user(program).arg("-q").arg(file).stdin(Stdio::null()).spawn();
        let pooler = Pooler { address, child: child.expect("PgBouncer is not installed: apt-get install pgbouncer") };
        wait_for("PgBouncer to listen", || TcpStream::connect(address).ok());
        pooler
    }

    /// Returns the output of `postgres --version`.
    ///
    /// # Panics
    /// When PostgreSQL is not installed.
    pub fn version(&self) -> String {
        let output = self.command("postgres").arg("--version").output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Creates the data directory. `initdb` takes a second and always gives the same result, so its output is cached in
    /// the target directory.
    fn init(&self) {
        let name = format!("{} {}", self.programs.display(), self.version())
            .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let cached = target().join("test-clusters").join(name);
        if copy_cluster(&cached, &self.data(), self.user).is_ok() {
            return;
        }
        let _ = fs::remove_dir_all(self.data());
        let mut command = self.command("initdb");
        command.args(["--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync", "--no-instructions"]);
        command.args(["--username", SUPERUSER, "--pgdata"]).arg(self.data());
        let output = command.output().unwrap();
        assert!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
        // If caching fails, the next cluster just runs `initdb` again.
        let _ = cache_cluster(&self.data(), &cached);
    }

    fn start_on_any_port(&mut self) {
        for _ in 0..PORT_ATTEMPTS {
            self.port = free_port();
            if self.try_start().is_ok() {
                return;
            }
        }
        panic!("PostgreSQL did not start\n{}", self.log());
    }

    fn try_start(&mut self) -> Result<(), ExitStatus> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log")).unwrap();
        let mut command = self.command("postgres");
        command.arg("-D").arg(self.data()).args(["-p", &self.port.to_string(), "-c", "listen_addresses=127.0.0.1"]);
        command.arg("-c").arg(format!("unix_socket_directories={}", self.dir.path().display()));
        for (key, value) in &self.settings {
            command.arg("-c").arg(format!("{key}={value}"));
        }
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let started = wait_for("the server to accept connections", || match child.try_wait().unwrap() {
            Some(status) => Some(Err(status)),
            None => self.accepts_connections().then_some(Ok(())),
        });
        if started.is_ok() {
            self.child = Some(child);
        }
        started
    }

    /// Sends a `StartupMessage` and a `Terminate`, as a client would. A ready server responds with an authentication
    /// message (`R`), and one that is still starting with an error.
    fn accepts_connections(&self) -> bool {
        let startup = format!("\0\x03\0\0user\0{SUPERUSER}\0database\0postgres\0\0");
        let length = u32::try_from(startup.len() + 4).unwrap().to_be_bytes();
        let terminate = b"X\0\0\0\x04";
        let try_connect = || {
            let mut stream = UnixStream::connect(self.dir.path().join(format!(".s.PGSQL.{}", self.port)))?;
            stream.set_read_timeout(Some(Duration::from_secs(5)))?;
            stream.write_all(&[&length[..], startup.as_bytes(), terminate].concat())?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response)?;
            Ok::<_, io::Error>(response.starts_with(b"R"))
        };
        try_connect().unwrap_or(false)
    }

    fn command(&self, program: &str) -> Command {
        self.command_as_user(self.programs.join(program))
    }

    fn command_as_user(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        if let Some(user) = self.user {
            user.run(&mut command);
        }
        // The server's user may have no access to the test's working directory.
        command.current_dir(self.dir.path()).env("LC_ALL", "C");
        command
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if self.child.is_some() {
            self.kill();
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- log of PostgreSQL ---\n{}", lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

/// A running PgBouncer. It is killed when dropped.
#[derive(Debug)]
pub struct Pooler {
    address: SocketAddr,
    child: Child,
}

impl Pooler {
    /// Returns the superuser's URL of the pooled database.
    pub fn url(&self) -> String {
        self.url_as(SUPERUSER)
    }

    /// Returns the URL of the pooled database for this role.
    pub fn url_as(&self, role: &str) -> String {
        format!("postgresql://{role}:secret@{}/postgres?sslmode=disable", self.address)
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Copies a data directory recursively. The copy belongs to `user`, and no other user can access it.
fn copy_cluster(from: &Path, to: &Path, user: Option<User>) -> io::Result<()> {
    let entries = fs::read_dir(from)?;
    DirBuilder::new().mode(0o700).create(to)?;
    for entry in entries {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_cluster(&from, &to, user)?;
        } else {
            fs::copy(&from, &to)?;
            if let Some(user) = user {
                user.own(&to);
            }
        }
    }
    if let Some(user) = user {
        user.own(to);
    }
    Ok(())
}

/// Saves a new data directory in the cache, atomically. If several tests do so at once, the first rename wins.
fn cache_cluster(data: &Path, cached: &Path) -> io::Result<()> {
    let cache_dir = cached.parent().unwrap();
    // Not `create_dir_all`: a test program that was copied elsewhere must not create a target directory.
    let _ = fs::create_dir(cache_dir);
    let staging = tempfile::Builder::new().prefix("making-").tempdir_in(cache_dir)?;
    let complete_copy = staging.path().join("data");
    copy_cluster(data, &complete_copy, None)?;
    fs::rename(complete_copy, cached)
}

/// Returns the directory of the programs: `PGBIN`, or else the newest version that the Debian packages have installed.
fn binaries() -> PathBuf {
    find_binaries().expect("PostgreSQL is not installed: apt-get install postgresql, or set PGBIN")
}

fn find_binaries() -> Option<PathBuf> {
    if let Some(dir) = env::var_os("PGBIN") {
        return Some(dir.into());
    }
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let found = versions.filter_map(|entry| {
        let dir = entry.ok()?.path();
        let version: u32 = dir.file_name()?.to_str()?.parse().ok()?;
        let programs = dir.join("bin");
        programs.join("initdb").is_file().then_some((version, programs))
    });
    found.max().map(|(_, programs)| programs)
}
