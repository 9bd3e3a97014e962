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
    /// Creates it in `TMPDIR`. An error names that directory.
    pub(crate) fn new() -> io::Result<Self> {
        let dir = env::temp_dir();
        Self::new_in(&dir).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", dir.display())))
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
