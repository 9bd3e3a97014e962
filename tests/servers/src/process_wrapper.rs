//! Wraps the command of a process under test, for example in a tracer, a resource limit or a fake clock.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    process::Command,
};

/// An optional wrapper program, and environment variables, for a process under test. The process always keeps the id
/// of the spawned child, so that signals reach it.
#[derive(Debug, Clone, Default)]
pub struct ProcessWrapper {
    /// The wrapper and its arguments. Empty if the process runs directly.
    program: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
}

impl ProcessWrapper {
    /// Runs the process directly.
    pub fn none() -> Self {
        Self::default()
    }

    /// Runs the process under this program and its arguments, to which the process's command line is appended. The
    /// wrapper must `exec` the process.
    pub fn program(words: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        Self { program: words.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn with(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Returns the command that runs `program` under this wrapper.
    pub fn command(&self, program: &Path) -> Command {
        let mut words = self.program.iter().map(OsString::as_os_str).chain([program.as_os_str()]);
        let mut command = Command::new(words.next().unwrap_or(OsStr::new("")));
        command.args(words).envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// Returns the first of `paths` that exists. They are the possible locations of a file from this Debian package.
///
/// # Panics
/// When none exists. `scripts/test` installs the package.
pub fn needed(package: &str, paths: &[&str]) -> PathBuf {
    let found = paths.iter().map(Path::new).find(|path| path.exists());
    let found = found.unwrap_or_else(|| {
        panic!("none of {paths:?} exists; install the package {package}, or run scripts/test downloads")
    });
    found.to_owned()
}
