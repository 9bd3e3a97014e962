//! Builds the same programs from the checkout and from an earlier release.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result};

use crate::{output, programs::target_dir, workspace};

/// Optimized builds of the jobs that `compare-release` measures.
#[derive(Debug)]
pub struct Programs {
    /// `load`, of `tests/bench/loads`.
    pub load: PathBuf,
    /// The example `pg-mirror`.
    pub mirror: PathBuf,
}

impl Programs {
    /// Builds the working tree.
    pub fn of_checkout() -> Result<Self> {
        Self::build(&workspace(), &target_dir())
    }

    /// Builds a commit or a tag, with its own jobs and its own lock file. Needs the git history.
    pub fn of_release(release: &str) -> Result<Self> {
        let revision = format!("{release}^{{commit}}");
        let commit =
            output(git().args(["rev-parse", "--verify", "--end-of-options", &revision])).with_context(|| {
                format!("{release:?} is not a commit or a tag here; a shallow clone needs git fetch --unshallow")
            })?;
        let dir = target_dir().join("compared-releases").join(&commit);
        let source = dir.join("source");
        if !source.exists() {
            // An interrupted extraction must not count as the release.
            fs::create_dir_all(&dir)?;
            let partial = tempfile::tempdir_in(&dir)?;
            let archive = dir.join("source.tar");
            output(git().args(["archive", &commit, "--output"]).arg(&archive))?;
            output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(partial.path()))?;
            fs::remove_file(archive)?;
            fs::rename(partial.keep(), &source)?;
        }
        // In a shared target directory, Cargo would confuse two trees that have the same version.
        Self::build(&source, &dir.join("target"))
            .with_context(|| format!("cannot build {release}; name 0.4.0 or a later release"))
    }

    /// One command builds both, so that they share their dependencies.
    fn build(source: &Path, target: &Path) -> Result<Self> {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--release", "--locked", "-p", "ratified-loads", "-p", "pg-mirror"]);
        cargo.args(["--bin", "load", "--bin", "pg-mirror", "--target-dir"]).arg(target);
        output(cargo.current_dir(source).stderr(Stdio::inherit()))?;
        Ok(Self { load: target.join("release/load"), mirror: target.join("release/pg-mirror") })
    }
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(workspace());
    git
}
