//! Follows inputs that have moved since the last run, so that they keep their jobs.

use std::{
    collections::BTreeSet,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::{
    input::Input,
    owners::{DirectoryId, Owners},
    plan::{is_url, key_of_file, key_of_root},
};

fn id_of(dir: &Path) -> Option<DirectoryId> {
    let metadata = dir.metadata().ok()?;
    Some((metadata.ino(), metadata.created().ok()?))
}

/// The local files of these inputs. The planner reports a path that cannot be listed.
pub(crate) fn files_of(input: &Input, paths: &[PathBuf]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in paths.iter().filter(|path| !is_url(path)) {
        if path.is_file() {
            files.push(key_of_file(path));
        } else {
            let root = key_of_root(path);
            files.extend(input.list(path).into_iter().flatten().map(|(name, _)| root.join(name)));
        }
    }
    files
}

/// Finds the folders that have moved with the output, and those that were renamed.
pub(crate) fn follow(owners: &mut Owners, input: &Input, paths: &[PathBuf], output: &Path) {
    let roots: Vec<_> = paths.iter().map(|path| key_of_root(path)).collect();
    owners.move_anchor(&key_of_root(output), &roots);
    if owners.folders.iter().all(|folder| folder.id.is_none() || folder.root.exists()) {
        return;
    }
    let files = files_of(input, paths);
    for dir in files.iter().flat_map(|file| file.ancestors().skip(1)).collect::<BTreeSet<_>>() {
        let Some(id) = id_of(dir) else { continue };
        if let Some(moved) = owners.folders.iter().find(|folder| folder.id == Some(id) && !folder.root.exists()) {
            owners.rename(&moved.root.clone(), dir);
        }
    }
}

/// Records what the next run needs for that, once the output exists.
pub(crate) fn note_places(owners: &mut Owners, output: &Path) {
    owners.anchor = key_of_root(output);
    for folder in &mut owners.folders {
        folder.id = id_of(&folder.root).or(folder.id);
    }
}
