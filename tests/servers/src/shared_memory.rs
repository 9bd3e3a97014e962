//! Removes the shared memory of killed processes. The kernel keeps it until a reboot, and allows only 4,096 System V
//! segments.

use std::{collections::BTreeSet, fs, path::PathBuf, process::Command};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment {
    SystemV { id: String },
    Posix(PathBuf),
}

impl Segment {
    /// The segments that these processes have mapped.
    pub(crate) fn mapped_by(processes: impl Iterator<Item = u32>) -> BTreeSet<Self> {
        let maps: String = processes.filter_map(|id| fs::read_to_string(format!("/proc/{id}/maps")).ok()).collect();
        maps.lines().filter_map(Self::parse).collect()
    }

    /// For a System V segment, the column of the inode holds its id.
    fn parse(mapping: &str) -> Option<Self> {
        let mut columns = mapping.split_whitespace().skip(4);
        let inode = columns.next()?;
        let path = columns.next()?;
        if path.starts_with("/SYSV") {
            Some(Self::SystemV { id: inode.to_owned() })
        } else {
            path.starts_with("/dev/shm/PostgreSQL.").then(|| Self::Posix(path.into()))
        }
    }

    /// A process may have removed it just before it was killed.
    pub(crate) fn remove(&self) {
        match self {
            Self::SystemV { id } => drop(Command::new("ipcrm").args(["-m", id]).output()),
            Self::Posix(path) => drop(fs::remove_file(path)),
        }
    }
}
