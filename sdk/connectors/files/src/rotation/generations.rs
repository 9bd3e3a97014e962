//! Finds the files that may be older generations of a log. Blocks.
//!
//! `rotated::kin` returns the names of the logs that a file may come from, each with a `Kinship`. `Named` means that
//! the name suffices, as with `app.log.1`. A `Likely` file, such as `app-2.log`, may be another process's log, so the
//! caller needs more evidence, such as lines that it has read from this log.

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

type Filter<'a> = &'a dyn Fn(&Path, Kinship) -> bool;

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The end of a chain of links, even if it is missing, as it is during a rotation. `None` for another file.
fn link_target(link: &Path) -> Option<PathBuf> {
    let chain = std::iter::successors(Some(link.to_owned()), |link| Some(parent(link).join(fs::read_link(link).ok()?)));
    let target = chain.take(MAX_LINKS).skip(1).last()?;
    Some(parent(&target).canonicalize().ok()?.join(target.file_name()?))
}

/// The candidates [`elsewhere`] and beside a log that `is_wanted` accepts, oldest first.
pub(crate) fn of_log(log: &Path, is_wanted: Filter<'_>) -> io::Result<Vec<Generation>> {
    let mut candidates: Vec<_> =
        elsewhere(&[log], &|_| true).into_iter().map(|(_, path, kinship)| (path, kinship)).collect();
    let target = link_target(log);
    candidates.extend(beside(log, target.as_deref(), is_wanted)?);
    // A link may point to a file that is named like a generation.
    let current_inode = target.and_then(|path| fs::metadata(path).ok()).map(|metadata| Stamp::of(&metadata).inode());
    let mut found = Vec::new();
    for (path, kinship) in candidates.into_iter().filter(|(path, kinship)| is_wanted(path, *kinship)) {
        let name = file_name(&path);
        let is_being_compressed = rotated::uncompressed(name).is_some_and(|plain| path.with_file_name(plain).exists());
        if !is_being_compressed
            && let Some(metadata) = fs::metadata(&path).ok().filter(fs::Metadata::is_file)
            && Some(Stamp::of(&metadata).inode()) != current_inode
        {
            let age = rotated::age_key(name, metadata.modified()?);
            found.push((age, Generation { path, stamp: Stamp::of(&metadata), kinship }));
        }
    }
    found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found.into_iter().map(|(_, generation)| generation).collect())
}

/// The files with related names in a log's directory, and those with unrelated names in the directory of the real
/// file, which is `target` if the log is a link. `elsewhere` finds the related names beside a target.
fn beside(log: &Path, target: Option<&Path>, is_wanted: Filter<'_>) -> io::Result<Vec<(PathBuf, Kinship)>> {
    let mut found = Vec::new();
    for file in std::iter::once(log).chain(target) {
        // Without the log, a file of any name that has its lines is more likely to be the input under a mistyped path.
        let takes_unrelated = file == target.unwrap_or(log) && file.exists();
        for entry in fs::read_dir(parent(file))? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let path = file.with_file_name(&name);
            let origins = rotated::kin(&name);
            if let Some((_, kinship)) = origins.iter().find(|(origin, _)| origin == file_name(file)) {
                if file == log {
                    found.push((path, *kinship));
                }
            } else if takes_unrelated && name != file_name(file) && !name.starts_with('.') {
                let is_of_other_log = || origins.iter().any(|(origin, _)| file.with_file_name(origin).exists());
                if is_wanted(&path, Kinship::Unrelated) && !is_of_other_log() {
                    found.push((path, Kinship::Unrelated));
                }
            }
        }
    }
    Ok(found)
}

/// The files with related names beside the targets of links, and in the directories below `*.log` files, each with the
/// index of its log. That extension is taken as the sign that an input is a log, and so may have archives below it.
/// Directories that cannot be read are left out.
pub(crate) fn elsewhere(logs: &[&Path], may_enter: &dyn Fn(&Path) -> bool) -> Vec<(usize, PathBuf, Kinship)> {
    let mut homes = HashMap::<_, HashMap<String, usize>>::new();
    for (index, log) in logs.iter().enumerate() {
        let real = link_target(log);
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

/// The index of the log that a file is named after. A subdirectory may belong to another program, so a name there is
/// only `Likely`.
fn log_of(name: &str, logs: &HashMap<String, usize>, depth: usize) -> Option<(usize, Kinship)> {
    let mut kin = rotated::kin(name);
    if depth > 0 {
        kin.push((rotated::uncompressed(name).unwrap_or(name).to_owned(), Kinship::Likely));
        kin.retain(|(log, _)| rotated::has_log_extension(log));
    }
    kin.iter().find_map(|(log, kinship)| Some((*logs.get(log)?, if depth > 0 { Kinship::Likely } else { *kinship })))
}
