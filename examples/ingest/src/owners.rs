//! Records which job loads which input, so that each file is loaded once, however a later run names it. This file does
//! no I/O.
//!
//! The first file or directory that is loaded into an output belongs to the *first job*. Any other file belongs to the
//! job of its [`Folder`].

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::SystemTime,
};

use ratified::author::Version;
use serde::{Deserialize, Serialize};

use crate::kinds::Kind;

/// The inode number and the creation time of a directory. Both survive a rename.
pub(crate) type DirectoryId = (u64, SystemTime);

/// The assignment of inputs to jobs, which is stored in the output. Paths are absolute or URLs, unless noted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owners {
    version: Version<1>,
    pub(crate) first_job: String,
    /// Whether the first job was created by a release that parsed quotes in every TSV file. It must keep doing so.
    pub(crate) keeps_quoting: bool,
    /// Every path that the first job's file has had. Empty unless that job reads a single file.
    pub(crate) first_file: Vec<PathBuf>,
    /// Whether that file is gone, and no input or neighbouring file has its content.
    #[serde(default)]
    pub(crate) has_lost_first_file: bool,
    pub(crate) folders: Vec<Folder>,
    /// The job that redrives all dead letters. It must stay the same, because only it records which were redriven.
    pub(crate) redriving_job: Option<String>,
    /// The output's path in the last run.
    #[serde(default)]
    pub(crate) anchor: PathBuf,
    /// The detected formats of the objects whose names do not show one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) objects: BTreeMap<PathBuf, Kind>,
}

/// An input directory, and the job that loads its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Folder {
    pub(crate) root: PathBuf,
    pub(crate) job: String,
    /// Whether the job reads Parquet. Parquet files need their own job, because its position has another type.
    pub(crate) is_parquet: bool,
    /// Whether the folder itself was an input, in which case its job also loads its subdirectories.
    pub(crate) is_tree: bool,
    pub(crate) kind: Option<Kind>,
    #[serde(default)]
    pub(crate) id: Option<DirectoryId>,
    /// The root as it was written on the last command line. It may be relative.
    #[serde(default)]
    pub(crate) given: Option<PathBuf>,
    /// Whether the job has loaded text of no recognized format. It keeps doing so, even if other formats arrive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) takes_any_text: bool,
}

impl Owners {
    pub(crate) fn new(first_job: &str) -> Self {
        let (keeps_quoting, first_file, has_lost_first_file, folders, redriving_job) = Default::default();
        Self {
            version: Version,
            first_job: first_job.to_owned(),
            keeps_quoting,
            first_file,
            has_lost_first_file,
            folders,
            redriving_job,
            anchor: PathBuf::new(),
            objects: BTreeMap::new(),
        }
    }

    pub(crate) fn is_first_job_free(&self) -> bool {
        self.first_file.is_empty() && self.folders.iter().all(|folder| folder.job != self.first_job)
    }

    /// Returns the most recent directory of the first job.
    pub(crate) fn first_root(&self) -> Option<&Path> {
        self.folders.iter().rev().find(|folder| folder.job == self.first_job).map(|folder| folder.root.as_path())
    }

    /// Records that a directory has moved, with everything in it.
    pub(crate) fn rename(&mut self, from: &Path, to: &Path) {
        for path in self.first_file.iter_mut().chain(self.folders.iter_mut().map(|folder| &mut folder.root)) {
            if let Ok(below) = path.strip_prefix(from) {
                *path = to.iter().chain(below).collect();
            }
        }
    }

    pub(crate) fn note_any_text(&mut self, root: &Path) {
        for folder in self.folders.iter_mut().filter(|folder| folder.root == root) {
            folder.takes_any_text = true;
        }
    }

    /// Assigns a copy of a directory to the same jobs as the original.
    pub(crate) fn add_copy(&mut self, original: &Path, copy: &Path) {
        let mut copied = self.clone();
        copied.first_file.retain(|file| file.starts_with(original));
        copied.folders.retain(|folder| folder.root.starts_with(original));
        copied.rename(original, copy);
        self.first_file.extend(copied.first_file);
        self.folders.extend(copied.folders);
    }

    /// Returns the roots of the folders that earlier runs named by this relative path, the latest first. Release 0.5.0
    /// did not record that path, so its folders match by the end of their roots.
    pub(crate) fn namesakes(&self, given: &Path) -> Vec<PathBuf> {
        let has_name = |folder: &&Folder| match &folder.given {
            Some(earlier) => earlier == given,
            None => folder.root.is_absolute() && folder.root.ends_with(given),
        };
        self.folders.iter().rev().filter(has_name).map(|folder| folder.root.clone()).collect()
    }

    /// Records the output's current path, and updates the inputs that were moved or copied together with it.
    pub(crate) fn move_anchor(&mut self, anchor: &Path, inputs: &[PathBuf]) {
        let mut from = std::mem::replace(&mut self.anchor, anchor.to_owned());
        let mut to = anchor.to_owned();
        while from.file_name().is_some() && from.file_name() == to.file_name() {
            from.pop();
            to.pop();
        }
        let depth = |input: &Path, base: &Path| input.starts_with(base).then(|| base.iter().count());
        if from.is_absolute() && inputs.iter().any(|input| depth(input, &to) > depth(input, &from)) {
            self.rename(&from, &to);
        }
    }

    /// Returns the deepest folder that contains this file.
    pub(crate) fn folder_of(&self, file: &Path, is_parquet: bool) -> Option<&Folder> {
        let has_file = |folder: &&Folder| {
            folder.is_parquet == is_parquet
                && (file.parent() == Some(&folder.root) || (folder.is_tree && file.starts_with(&folder.root)))
        };
        self.folders.iter().filter(has_file).max_by_key(|folder| folder.root.as_os_str().len())
    }

    /// Returns the folder of a file, and adds one if there is none.
    pub(crate) fn add_file(&mut self, file: &Path, is_parquet: bool) -> Folder {
        let known = self.folder_of(file, is_parquet).cloned();
        known.unwrap_or_else(|| self.add(file.parent().unwrap_or(file), is_parquet, None))
    }

    /// Returns the folder that covers a directory, and adds one if there is none. If `takes_first_job` is set, a new
    /// folder may use the first job.
    pub(crate) fn add_directory(&mut self, root: &Path, kind: Option<Kind>, takes_first_job: bool) -> Folder {
        let is_parquet = kind == Some(Kind::Parquet);
        let known = self.folder_of(&root.join("file"), is_parquet).cloned();
        let first_job =
            Some(self.first_job.clone()).filter(|_| takes_first_job && !is_parquet && self.first_file.is_empty());
        let found = known.unwrap_or_else(|| self.add(root, is_parquet, first_job));
        let Some(folder) = self.folders.iter_mut().find(|folder| **folder == found && folder.root == root) else {
            return found;
        };
        folder.is_tree = true;
        folder.kind = kind.or(folder.kind);
        folder.clone()
    }

    fn add(&mut self, root: &Path, is_parquet: bool, job: Option<String>) -> Folder {
        let mut name = crc32fast::Hasher::new_with_initial(is_parquet.into());
        name.update(root.as_os_str().as_encoded_bytes());
        // A folder that has moved away from this path keeps its job name, so skip the names that are in use.
        let mut names = (u64::from(name.finalize())..).map(|number| format!("{}-{number:08x}", self.first_job));
        let job = job
            .or_else(|| names.find(|name| self.folders.iter().all(|folder| folder.job != *name)))
            .unwrap_or_default();
        let folder = Folder {
            root: root.to_owned(),
            job,
            is_parquet,
            is_tree: false,
            kind: None,
            id: None,
            given: None,
            takes_any_text: false,
        };
        self.folders.push(folder.clone());
        folder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_job_when_directories_above_it_are_added() {
        let mut owners = Owners::new("ingest");
        let file = Path::new("/in/a/1.csv");
        let own = owners.add_file(file, false);
        let tree = owners.add_directory(Path::new("/in"), Some(Kind::Csv), true);
        assert_eq!((tree.job.as_str(), owners.add_file(file, false)), ("ingest", own.clone()));
        assert_eq!(owners.add_file(Path::new("/in/a/b/1.csv"), false), tree);
        assert_eq!(owners.add_directory(Path::new("/in/b"), None, true), tree);
        assert_ne!(owners.add_file(file, true).job, own.job);
    }
}
