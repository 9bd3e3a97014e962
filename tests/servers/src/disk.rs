//! A small file system, for tests of a full disk.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

/// A tmpfs of a fixed size, which is unmounted when dropped.
///
/// Mounting needs root, or `sudo` without a password.
#[derive(Debug)]
pub struct SmallDisk {
    dir: TempDir,
}

impl SmallDisk {
    /// Mounts a file system of `bytes` bytes, rounded up to whole pages.
    ///
    /// # Panics
    /// When it cannot be mounted.
    pub fn mount(bytes: u64) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-disk-").tempdir().unwrap();
        let size = format!("size={bytes},mode=0755");
        let mounted = as_root("mount", &["-t", "tmpfs", "-o", &size, "tmpfs"], dir.path());
        assert!(mounted, "a small disk cannot be mounted: run this test as root, or allow sudo without a password");
        Self { dir }
    }

    /// Returns the mount point.
    pub fn path(&self) -> PathBuf {
        self.dir.path().to_owned()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The unmount is lazy, because a process may still have a file open there.
        as_root("umount", &["-l"], self.dir.path());
    }
}

/// Runs the program directly, and then through `sudo` if that fails. Returns whether either succeeded.
fn as_root(program: &str, arguments: &[&str], path: &Path) -> bool {
    let run = |command: &mut Command| command.args(arguments).arg(path).status().is_ok_and(|status| status.success());
    run(&mut Command::new(program)) || run(Command::new("sudo").args(["-n", program]))
}
