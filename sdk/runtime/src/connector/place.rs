//! The location of a sink's data.

use std::{
    fmt,
    path::{Path, PathBuf},
};

/// The location of a sink's data. Two sinks of one client in the same location would mistake each other's data for
/// their own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place(String);

impl Place {
    /// A directory. Symbolic links are resolved in the part of the path that exists.
    pub fn directory(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let resolved = path.ancestors().find_map(|there| {
            let rest = path.strip_prefix(there).ok()?;
            // An empty rest would add a separator.
            let real = there.canonicalize().ok()?;
            Some(if rest.as_os_str().is_empty() { real } else { real.join(rest) })
        });
        let path: PathBuf = resolved.unwrap_or(path).components().collect();
        Self(format!("directory {}", path.display()))
    }

    /// The path of a place that was made by [`directory`](Self::directory).
    pub fn as_directory(&self) -> Option<&Path> {
        self.0.strip_prefix("directory ").map(Path::new)
    }

    /// Any other location, identified by a canonical string.
    pub fn named(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
