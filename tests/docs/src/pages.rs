//! Finds the files to check. The build script shares this module.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// All regular files, relative to the root, except build output and hidden files.
///
/// # Errors
/// A directory cannot be read.
pub fn files() -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root().join(&directory))? {
            let entry = entry?;
            let name = entry.file_name();
            let kind = entry.file_type()?;
            // Cargo tags a target directory of any name.
            let is_generated = name == "target" || name == "node_modules" || entry.path().join("CACHEDIR.TAG").exists();
            if is_generated || name.as_encoded_bytes().starts_with(b".") {
                continue;
            }
            if kind.is_dir() {
                directories.push(directory.join(name));
            } else if kind.is_file() {
                files.push(directory.join(name));
            }
        }
    }
    files.sort();
    Ok(files)
}

/// All Markdown files, relative to the root.
///
/// # Errors
/// A directory cannot be read.
pub fn markdown() -> io::Result<Vec<PathBuf>> {
    Ok(files()?.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect())
}
