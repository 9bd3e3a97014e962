//! Builds, fetches and starts the programs that are compared.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use ratified_servers::launcher::Launcher;
use tempfile::TempDir;

/// The root of the repository.
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

pub(crate) fn target_dir() -> PathBuf {
    workspace().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Runs a command and returns its trimmed standard output. A failure includes all of its output.
pub fn output(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("cannot run {:?}; install it", command.get_program()))?;
    let stdout = String::from_utf8_lossy(&done.stdout);
    let stderr = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{command:?} ended with {}\n{stdout}\n{stderr}", done.status);
    Ok(stdout.trim().to_owned())
}

/// A release build of a program: from the directory `RELEASE_BIN` if that is set, and otherwise built now.
pub fn release_bin(package: &str, bin: &str, features: &[&str]) -> Result<PathBuf> {
    if let Some(dir) = env::var_os("RELEASE_BIN") {
        let path = Path::new(&dir).join(bin);
        return path.canonicalize().with_context(|| format!("build {}, or unset RELEASE_BIN", path.display()));
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "-p", package, "--bin", bin, "--features", &features.join(",")]);
    cargo.arg("--target-dir").arg(target_dir());
    output(cargo.current_dir(workspace()).stderr(Stdio::inherit()))?;
    Ok(target_dir().join("release").join(bin))
}

/// A Python interpreter with these pip requirements: that of `TEST_SERVERS` if it has them, or else one in `target`.
pub fn python(requirements: &[&str]) -> Result<PathBuf> {
    let pip = |python: &Path, options: &[&str]| {
        output(Command::new(python).args(["-m", "pip", "install"]).args(options).args(requirements))
    };
    let shared = env::var_os("TEST_SERVERS").map(|dir| Path::new(&dir).join("bin/python"));
    if let Some(python) = shared.filter(|python| pip(python, &["--no-index", "--dry-run"]).is_ok()) {
        return Ok(python);
    }
    let dir = target_dir().join("peers/python");
    let python = dir.join("bin/python");
    if !python.exists() {
        output(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
    }
    eprintln!("installing {}", requirements.join(", "));
    pip(&python, &[])?;
    Ok(python)
}

/// Fetches the dependencies in `peers/<peer>/pom.xml`, compiles the Java files beside it, and returns the class path.
pub fn java_classpath(peer: &str) -> Result<String> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers").join(peer);
    let built = target_dir().join("peers").join(peer);
    let jars = built.join("classpath");
    fs::create_dir_all(&built)?;
    eprintln!("fetching and compiling {peer}");
    let mut maven = Command::new("mvn");
    maven.args(["--quiet", "--batch-mode", "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath"]);
    output(maven.arg(format!("-Dmdep.outputFile={}", jars.display())).current_dir(&sources))?;
    let classpath = format!("{}:{}", built.display(), fs::read_to_string(jars)?.trim());
    let mut files = fs::read_dir(sources)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "java"));
    output(Command::new("javac").args(["-proc:none", "-cp", &classpath, "-d"]).arg(built).args(files))?;
    Ok(classpath)
}

/// A process that is killed when this is dropped.
#[derive(Debug)]
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A release build of `ratifyd` with an empty store, on a free loopback port.
#[derive(Debug)]
pub struct Coordinator {
    /// Its base URL.
    pub url: String,
    _launcher: Launcher,
    _dir: TempDir,
}

impl Coordinator {
    /// Starts it and waits until it listens.
    pub fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut command = Command::new(release_bin("ratified-coordinator", "ratifyd", &[])?);
        command
            .args(["serve", "--data-dir", "store", "--listen", "127.0.0.1:0"])
            .current_dir(&dir)
            .stdout(Stdio::null());
        let mut launcher = Launcher::new(dir.path().join("ratifyd.log"));
        launcher.prepare(&mut command)?;
        // Writing the log to a file would be part of the measurement.
        launcher.spawn(command.stderr(Stdio::null()))?;
        let url = format!("http://{}", launcher.until_listening()?);
        Ok(Self { url, _launcher: launcher, _dir: dir })
    }
}
