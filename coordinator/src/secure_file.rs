//! Small files that operators keep: read whole, and only if nobody else could have written them or read what is in them.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    time::Duration,
};

use rustix::fs::OFlags;

/// Longest file that is read.
const MAX_BYTES: u64 = 1 << 20;
const GROUP_READS: u32 = 0o040;
const OTHERS_WRITE: u32 = 0o022;
const OTHERS_TOUCH: u32 = 0o077;

/// How long a file may take to be written anew: half of one may look like a whole one.
pub(crate) const SETTLE_TIME: Duration = Duration::from_millis(100);

/// What came of looking at a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reloaded {
    /// It says what is in force.
    Unchanged,
    /// It said something else, which is in force now.
    Changed,
}

/// Whom the file may be open to beside its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sensitivity {
    /// Everybody may read it, and nobody else write it.
    Public,
    /// Nobody may do anything with it; its group may read it if root owns it, as files are that a cluster hands to a
    /// container.
    Secret,
}

/// Reads a file whole.
///
/// # Errors
/// Also if not a regular file, longer than 1 MiB, or open to others: the operator must mend that.
pub(crate) fn read(path: &Path, privacy: Sensitivity) -> io::Result<Vec<u8>> {
    // A pipe would be waited for without an end.
    let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    let file = OpenOptions::new().read(true).custom_flags(nonblocking).open(path)?;
    check(&file, privacy)?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!("the file exceeds the limit of {MAX_BYTES} bytes")));
    }
    Ok(bytes)
}

fn check(file: &File, privacy: Sensitivity) -> io::Result<()> {
    let found = file.metadata()?;
    if !found.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let (mode, is_roots) = (found.mode() & 0o777, found.uid() == 0);
    let (forbidden, remedy) = match privacy {
        Sensitivity::Public => (OTHERS_WRITE, "the file is writable by other users; run chmod go-w"),
        Sensitivity::Secret if is_roots => {
            (OTHERS_TOUCH & !GROUP_READS, "the file is accessible to other users; run chmod 600")
        }
        Sensitivity::Secret => (OTHERS_TOUCH, "the file is accessible to other users; run chmod 600"),
    };
    if mode & forbidden == 0 { Ok(()) } else { Err(io::Error::other(format!("{remedy} (its mode is {mode:o})"))) }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_that_is_open_to_others_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "text").unwrap();
        let is_roots = fs::metadata(&path).unwrap().uid() == 0;
        for (mode, is_public, is_secret) in [
            (0o600, true, true),
            (0o400, true, true),
            (0o640, true, is_roots),
            (0o644, true, false),
            (0o660, false, false),
            (0o602, false, false),
            (0o601, true, false),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert_eq!(read(&path, Sensitivity::Public).is_ok(), is_public, "{mode:o}");
            assert_eq!(read(&path, Sensitivity::Secret).is_ok(), is_secret, "{mode:o}");
        }
    }

    #[test]
    fn what_is_no_small_regular_file_is_refused_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let why = |path: &Path| read(path, Sensitivity::Public).unwrap_err().to_string();
        assert_eq!(why(directory.path()), "not a regular file");
        rustix::fs::mkfifoat(rustix::fs::CWD, path("pipe"), 0o600.into()).unwrap();
        assert_eq!(why(&path("pipe")), "not a regular file");
        fs::write(path("long"), vec![b'x'; 1 << 20]).unwrap();
        assert!(read(&path("long"), Sensitivity::Public).is_ok());
        fs::write(path("long"), vec![b'x'; (1 << 20) + 1]).unwrap();
        assert_eq!(why(&path("long")), "the file exceeds the limit of 1048576 bytes");
    }
}
