//! MariaDB from Debian's packages, or the MySQL whose programs are in the directory `MYSQL_BIN`.

use std::{
    env,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use tempfile::TempDir;

use crate::process::{reserved_port, wait_for};

/// A server with default settings, whose user `root` has no password. It is killed when dropped.
#[derive(Debug)]
pub struct MariaDb {
    child: Option<Child>,
    port: u16,
    dir: TempDir,
    options: Vec<String>,
}

fn mysql_program(name: &str) -> Option<PathBuf> {
    Some(PathBuf::from(env::var_os("MYSQL_BIN")?).join(name))
}

impl MariaDb {
    /// Starts an empty server.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    pub fn start() -> Self {
        let dir = TempDir::with_prefix("ratified-mariadb-").unwrap();
        let mut server = Self { child: None, port: reserved_port(), dir, options: Vec::new() };
        let (program, option) = match mysql_program("mysqld") {
            Some(program) => (program, "--initialize-insecure"),
            None => ("mariadb-install-db".into(), "--auth-root-authentication-method=normal"),
        };
        let status = server.command(program).arg(option).status();
        assert!(
            status.expect("MariaDB is not installed: apt-get install mariadb-server-core").success(),
            "{}",
            server.log()
        );
        server.start_again();
        server
    }

    fn command(&self, program: PathBuf) -> Command {
        let dir = self.dir.path().display();
        let log = File::options().append(true).create(true).open(self.dir.path().join("log")).unwrap();
        let mut command = Command::new(program);
        command.args(["--no-defaults", &format!("--datadir={dir}/data"), &format!("--tmpdir={dir}")]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        command
    }

    /// Starts it on its data and port.
    ///
    /// # Panics
    /// When it does not start.
    pub fn start_again(&mut self) {
        let mut command = self.command(mysql_program("mysqld").unwrap_or_else(|| "/usr/sbin/mariadbd".into()));
        command.args(["--bind-address=127.0.0.1", &format!("--port={}", self.port), "--socket=socket"]);
        // The server ignores `user` unless root starts it. Debian's configuration has this character set.
        command.args(["--user=root", "--loose-mysqlx=OFF", "--character-set-server=utf8mb4"]);
        self.child = Some(command.args(&self.options).spawn().unwrap());
        wait_for("MariaDB to start", || {
            assert!(self.child.as_mut().unwrap().try_wait().unwrap().is_none(), "{}", self.log());
            self.try_sql("DO 0").ok()
        });
    }

    /// Sends SIGKILL, if it is running.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Kills it, and starts it with these options.
    pub fn restart_with(&mut self, options: &[&str]) {
        self.kill();
        self.options = options.iter().map(|option| (*option).to_owned()).collect();
        self.start_again();
    }

    /// Where it listens.
    pub fn address(&self) -> std::net::SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    /// The URL of a database.
    pub fn url(&self, database: &str) -> String {
        format!("mysql://root@127.0.0.1:{}/{database}", self.port)
    }

    fn client(&self) -> Command {
        let mut client = Command::new(mysql_program("mysql").unwrap_or_else(|| "mariadb".into()));
        client.args(["--no-defaults", "--host=127.0.0.1", &format!("--port={}", self.port), "--user=root", "-BN"]);
        client.arg("--default-character-set=utf8mb4");
        client
    }

    /// Runs statements, and returns their rows with `|` between the columns.
    ///
    /// # Errors
    /// The client's message.
    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        let output = self.client().args(["-e", statements]).output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().replace('\t', "|"))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        self.kill();
    }
}
