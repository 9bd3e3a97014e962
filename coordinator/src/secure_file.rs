//! Reads token, key and certificate files. A file is rejected if its mode lets other users change it or, if it holds a
//! secret, read it.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    time::Duration,
};

use rustix::fs::OFlags;

const MAX_BYTES: u64 = 1 << 20;
const GROUP_READ: u32 = 0o040;
const GROUP_OR_OTHER_WRITE: u32 = 0o022;
const GROUP_OR_OTHER_ACCESS: u32 = 0o077;

/// How long a reload waits before it reads a changed file again. A partly written file can parse as a complete one.
pub(crate) const SETTLE_TIME: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reloaded {
    /// The contents are the same as before.
    Unchanged,
    /// The contents have changed, and the new ones are in effect.
    Changed,
}

/// Which access to a file is allowed for users other than its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sensitivity {
    /// Others may read the file, but not write it.
    Public,
    /// Others have no access. If root owns the file, its group may read it, because orchestrators such as Kubernetes
    /// mount secrets into containers that way.
    Secret,
}

/// Reads a whole regular file of at most 1 MiB, if `sensitivity` allows its mode.
pub(crate) fn read(path: &Path, sensitivity: Sensitivity) -> io::Result<Vec<u8>> {
    // Without this flag, opening a named pipe would block forever.
    let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    let file = OpenOptions::new().read(true).custom_flags(nonblocking).open(path)?;
    check_type_and_mode(&file, sensitivity)?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!("the file exceeds the limit of {MAX_BYTES} bytes")));
    }
    Ok(bytes)
}

fn check_type_and_mode(file: &File, sensitivity: Sensitivity) -> io::Result<()> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mode = metadata.mode() & 0o777;
    let is_owned_by_root = metadata.uid() == 0;
    let (forbidden_bits, remedy) = match sensitivity {
        Sensitivity::Public => (GROUP_OR_OTHER_WRITE, "the file is writable by other users; run chmod go-w"),
        Sensitivity::Secret if is_owned_by_root => {
            (GROUP_OR_OTHER_ACCESS & !GROUP_READ, "the file is accessible to other users; run chmod 600")
        }
        Sensitivity::Secret => (GROUP_OR_OTHER_ACCESS, "the file is accessible to other users; run chmod 600"),
    };
    if mode & forbidden_bits != 0 {
        return Err(io::Error::other(format!("{remedy} (its mode is {mode:o})")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn file_with_too_permissive_a_mode_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "text").unwrap();
        let is_owned_by_root = fs::metadata(&path).unwrap().uid() == 0;
        for (mode, ok_as_public, ok_as_secret) in [
            (0o600, true, true),
            (0o400, true, true),
            (0o640, true, is_owned_by_root),
            (0o644, true, false),
            (0o660, false, false),
            (0o602, false, false),
            (0o601, true, false),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert_eq!(read(&path, Sensitivity::Public).is_ok(), ok_as_public, "{mode:o}");
            assert_eq!(read(&path, Sensitivity::Secret).is_ok(), ok_as_secret, "{mode:o}");
        }
    }

    #[test]
    fn directory_pipe_and_oversized_file_are_rejected_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let read_error = |path: &Path| read(path, Sensitivity::Public).unwrap_err().to_string();
        assert_eq!(read_error(directory.path()), "not a regular file");
        assert!(std::process::Command::new("mkfifo").arg(path("pipe")).status().unwrap().success());
        assert_eq!(read_error(&path("pipe")), "not a regular file");
        fs::write(path("long"), vec![b'x'; 1 << 20]).unwrap();
        assert!(read(&path("long"), Sensitivity::Public).is_ok());
        fs::write(path("long"), vec![b'x'; (1 << 20) + 1]).unwrap();
        assert_eq!(read_error(&path("long")), "the file exceeds the limit of 1048576 bytes");
    }
}
