//! Follows inputs that have moved since the last run, so that they keep their jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

use crate::{
    content::starts_with,
    input::Input,
    owners::{DirectoryId, Owners},
    plan::{is_url, key_of_file, key_of_root, root_of},
};

fn id_of(dir: &Path) -> Option<DirectoryId> {
    let metadata = dir.metadata().ok()?;
    Some((metadata.ino(), metadata.created().ok()?))
}

/// Returns the local files of these inputs. It skips a path that cannot be listed, which the planner reports.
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

/// Updates the folders that have moved with the output or the working directory, and those that were renamed.
pub(crate) fn follow(owners: &mut Owners, input: &Input, paths: &[PathBuf], output: &Path) {
    let roots: Vec<_> = paths.iter().map(|path| key_of_root(path)).collect();
    owners.move_anchor(&key_of_root(output), &roots);
    follow_renames(owners, input, paths);
    for (given, paths) in by_directory(paths) {
        follow_working_directory(owners, input, &given, &paths);
    }
}

/// Groups the local inputs by their directory, as it was written on the command line.
fn by_directory(paths: &[PathBuf]) -> BTreeMap<PathBuf, Vec<PathBuf>> {
    let mut grouped = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
    for path in paths.iter().filter(|path| !is_url(path) && root_of(&Path::new(".").join(path)).exists()) {
        let dir = path.parent().filter(|_| path.is_file()).unwrap_or_else(|| root_of(path));
        let dir = dir.components().filter(|part| *part != Component::CurDir).collect();
        grouped.entry(dir).or_default().push(path.clone());
    }
    grouped
}

/// Lets a relative path keep its job in another working directory, unless the earlier directory still exists and has
/// different files.
fn follow_working_directory(owners: &mut Owners, input: &Input, given: &Path, paths: &[PathBuf]) {
    let root = key_of_root(given);
    let is_known = [false, true].iter().any(|is_parquet| owners.folder_of(&root.join("file"), *is_parquet).is_some());
    if given.is_absolute() || is_known {
        return;
    }
    let (present, gone): (Vec<_>, Vec<_>) = owners.namesakes(given).into_iter().partition(|dir| dir.exists());
    let files = if present.is_empty() { Vec::new() } else { files_of(input, paths) };
    let is_original = |dir: &&PathBuf| {
        let pairs = files.iter().filter_map(|file| Some((file, dir.join(file.strip_prefix(&root).ok()?))));
        let mut shared = pairs.filter(|(_, original)| original.exists()).peekable();
        shared.peek().is_some() && shared.all(|(file, original)| starts_with(file, &original))
    };
    if let Some(original) = present.iter().find(is_original) {
        owners.add_copy(original, &root);
    } else if let Some(earlier) = gone.first() {
        owners.rename(earlier, &root);
    }
}

fn follow_renames(owners: &mut Owners, input: &Input, paths: &[PathBuf]) {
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

/// Records the paths and directory ids that the next run needs to detect moves. The output must already exist.
pub(crate) fn note_places(owners: &mut Owners, paths: &[PathBuf], output: &Path) {
    owners.anchor = key_of_root(output);
    let given: BTreeMap<_, _> = by_directory(paths).into_keys().map(|dir| (key_of_root(&dir), dir)).collect();
    for folder in &mut owners.folders {
        if let Some(dir) = given.get(&folder.root) {
            folder.given = Some(dir.clone());
        }
        folder.id = id_of(&folder.root).or(folder.id);
    }
}
