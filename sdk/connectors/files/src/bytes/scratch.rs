//! A temporary file that readers can open by path.

use std::{
    env,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use tempfile::{NamedTempFile, TempPath};

/// On Linux it has no name, so it vanishes even if the process is killed.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) file: File,
    path: PathBuf,
    _name: Option<TempPath>,
}

impl Scratch {
    /// A container with a read-only root file system can still write to `/dev/shm`.
    pub(crate) fn new() -> io::Result<Self> {
        Self::new_in(&env::temp_dir()).or_else(|error| Self::new_in(Path::new("/dev/shm")).map_err(|_| error))
    }

    fn new_in(dir: &Path) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        {
            let file = tempfile::tempfile_in(dir)?;
            let path = PathBuf::from(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file)));
            if path.exists() {
                return Ok(Self { file, path, _name: None });
            }
        }
        let (file, name) = NamedTempFile::new_in(dir)?.into_parts();
        Ok(Self { file, path: name.to_path_buf(), _name: Some(name) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
