//! Finds the files that may be older generations of a log. Blocks.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::{names as rotated, names::Kinship};
use crate::bytes::plain_file::Stamp;

/// Archives are searched this many directories below their log, as in `archive/2024-03/`.
const MAX_DEPTH: usize = 2;
const MAX_LINKS: usize = 8;
/// A search can miss a file that moves meanwhile. One rotation may rename a file, compress it and move the archive.
pub(crate) const MAX_SEARCHES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Generation {
    pub(crate) path: PathBuf,
    pub(crate) stamp: Stamp,
    pub(crate) kinship: Kinship,
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The end of a chain of links, even if it is missing, as it is during a rotation. `None` for another file.
fn target(link: &Path) -> Option<PathBuf> {
    let chain = std::iter::successors(Some(link.to_owned()), |link| Some(parent(link).join(fs::read_link(link).ok()?)));
    let target = chain.take(MAX_LINKS).skip(1).last()?;
    Some(parent(&target).canonicalize().ok()?.join(target.file_name()?))
}

/// The candidates in a log's own directory and [`elsewhere`], oldest first. A file that is being compressed counts
/// once.
pub(crate) fn of_log(log: &Path, is_wanted: &dyn Fn(&Path, Kinship) -> bool) -> io::Result<Vec<Generation>> {
    let mut paths: Vec<_> =
        elsewhere(&[log], &|_| true).into_iter().map(|(_, path, kinship)| (path, kinship)).collect();
    let real = target(log);
    // If the log is a link, its target's directory is searched too. A stray is a file with an unrelated name.
    for (home, is_real) in [(log, real.is_none())].into_iter().chain(real.as_deref().map(|real| (real, true))) {
        // Without the log, a file of any name that has its lines is more likely to be the input under a mistyped path.
        let has_strays = is_real && home.exists();
        for entry in fs::read_dir(parent(home))? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let kin = rotated::kin(&name);
            let kinship = kin.iter().find(|(log, _)| log == file_name(home)).map(|(_, kinship)| *kinship);
            let is_stray = || {
                let path = home.with_file_name(&name);
                let is_of_other_log = || kin.iter().any(|(log, _)| home.with_file_name(log).exists());
                has_strays && !name.starts_with('.') && is_wanted(&path, Kinship::Unrelated) && !is_of_other_log()
            };
            match kinship {
                Some(kinship) if home == log => paths.push((home.with_file_name(&name), kinship)),
                None if name != file_name(home) && is_stray() => {
                    paths.push((home.with_file_name(&name), Kinship::Unrelated))
                }
                _ => {}
            }
        }
    }
    // A link may point to a file that is named like a generation.
    let current = real.and_then(|real| fs::metadata(real).ok()).map(|metadata| Stamp::of(&metadata).inode());
    let mut found = Vec::new();
    for (path, kinship) in paths.into_iter().filter(|(path, kinship)| is_wanted(path, *kinship)) {
        let name = file_name(&path);
        if !rotated::uncompressed(name).is_some_and(|plain| path.with_file_name(plain).exists())
            && let Some(metadata) = fs::metadata(&path).ok().filter(fs::Metadata::is_file)
            && Some(Stamp::of(&metadata).inode()) != current
        {
            let age = rotated::age_key(name, metadata.modified()?);
            found.push((age, Generation { path, stamp: Stamp::of(&metadata), kinship }));
        }
    }
    found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found.into_iter().map(|(_, generation)| generation).collect())
}

/// The files with related names beside the targets of links, and in the directories below `*.log` files, each with the
/// index of its log. Directories that cannot be read are left out.
pub(crate) fn elsewhere(logs: &[&Path], may_enter: &dyn Fn(&Path) -> bool) -> Vec<(usize, PathBuf, Kinship)> {
    let mut homes = HashMap::<_, HashMap<String, usize>>::new();
    for (index, log) in logs.iter().enumerate() {
        let real = target(log);
        let path = real.as_deref().unwrap_or(log);
        homes.entry((parent(path).to_owned(), real.is_some())).or_default().insert(file_name(path).to_owned(), index);
    }
    let mut found = Vec::new();
    for ((home, is_linked), names) in homes {
        let max_depth = if names.keys().any(|name| rotated::has_log_extension(name)) { MAX_DEPTH } else { 0 };
        let mut dirs = Vec::from_iter((is_linked || max_depth > 0).then_some((home, 0)));
        while let Some((dir, depth)) = dirs.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let Ok(name) = entry.file_name().into_string() else { continue };
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    if depth < max_depth && !name.starts_with('.') && may_enter(&entry.path()) {
                        dirs.push((entry.path(), depth + 1));
                    }
                } else if depth > 0 || is_linked {
                    found.extend(log_of(&name, &names, depth).map(|(log, kinship)| (log, entry.path(), kinship)));
                }
            }
        }
    }
    found
}

/// A subdirectory may belong to another program, so no name there suffices.
fn log_of(name: &str, logs: &HashMap<String, usize>, depth: usize) -> Option<(usize, Kinship)> {
    let mut kin = rotated::kin(name);
    if depth > 0 {
        kin.push((rotated::uncompressed(name).unwrap_or(name).to_owned(), Kinship::Likely));
        kin.retain(|(log, _)| rotated::has_log_extension(log));
    }
    kin.iter().find_map(|(log, kinship)| Some((*logs.get(log)?, if depth > 0 { Kinship::Likely } else { *kinship })))
}
