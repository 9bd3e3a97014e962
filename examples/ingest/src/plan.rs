//! Assigns the paths of a command line to the jobs that load them.
//!
//! Each file must stay with the job that first loaded it, because only that job's position records it. The *first job*
//! loads an output's first input. Other files belong to the job of their *folder*, a directory that `owners.rs` tracks.
//! A *stray* file is one that is not data, such as a README.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use ratified::job::FilePosition;

use crate::{
    content::{is_json_document, is_parquet, starts_with},
    input::{Input, Load, Scope},
    kinds::{Content, Kind, is_stray},
    moves::files_of,
    owners::{Folder, Owners},
    report,
    sniff::{Listed, classify},
};

const MAX_LISTED: usize = 20;
const PARQUET: Content = Content::Records(Kind::Parquet);

pub(crate) fn is_url(path: &Path) -> bool {
    path.to_string_lossy().contains("://")
}

fn is_glob(path: &Path) -> bool {
    !path.exists() && path.to_string_lossy().contains(['*', '?', '['])
}

/// Returns the longest prefix of a path that has no wildcards, as the directory source does.
pub(crate) fn root_of(path: &Path) -> &Path {
    path.ancestors().find(|dir| !is_glob(dir)).unwrap_or(path)
}

/// Returns the canonical form of [`root_of`], which is the same for every spelling of a directory.
pub(crate) fn key_of_root(path: &Path) -> PathBuf {
    let root = root_of(path);
    Path::new(".").join(root).canonicalize().unwrap_or_else(|_| root.to_string_lossy().trim_end_matches('/').into())
}

/// Returns the canonical path of a file. A symbolic link keeps its own name.
pub(crate) fn key_of_file(path: &Path) -> PathBuf {
    let parent = path.parent().unwrap_or(path);
    let parent = Path::new(".").join(parent).canonicalize().unwrap_or_else(|_| parent.to_owned());
    parent.join(path.file_name().unwrap_or_default())
}

/// Returns the names of the files that may contain records.
fn data_names(listed: &[(String, PathBuf)]) -> BTreeSet<String> {
    listed
        .iter()
        .filter(|(name, file)| !is_stray(name) && !is_json_document(file))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Returns the format of a data file, if its extension matches its content.
fn named_kind(listed: &Listed) -> Option<Kind> {
    Kind::of(&listed.name).filter(|kind| listed.content == Content::Records(*kind))
}

pub(crate) struct Planner<'a> {
    input: &'a Input,
    owners: &'a mut Owners,
    loads: Vec<Load>,
    /// The files that are loaded by name, grouped by their folder's root and job.
    named: BTreeMap<(PathBuf, String), Named>,
    skipped: Vec<PathBuf>,
}

struct Named {
    /// The folder's root as it was written on the command line.
    path: PathBuf,
    is_parquet: bool,
    names: BTreeSet<String>,
}

impl<'a> Planner<'a> {
    pub(crate) const fn new(input: &'a Input, owners: &'a mut Owners) -> Self {
        Self { input, owners, loads: Vec::new(), named: BTreeMap::new(), skipped: Vec::new() }
    }

    /// Returns the loads for these inputs. `position` fetches the first job's committed position.
    pub(crate) async fn plan(
        mut self,
        paths: &[PathBuf],
        position: impl AsyncFnOnce() -> Result<Option<FilePosition>>,
    ) -> Result<Vec<Load>> {
        if let [file] = paths
            && file.is_file()
            && !is_parquet(file)
        {
            self.claim_first_job(file, position).await?;
        } else {
            self.follow_first_file(paths, position).await?;
        }
        for path in paths {
            let is_plain = path.is_file() || path.is_dir() || !(path.exists() || path == Path::new("-"));
            ensure!(is_plain, "{} cannot be read again after a restart; save it to a file first", path.display());
            let is_first_file = self.owners.first_file.contains(&key_of_file(path));
            if paths.len() > 1 && path.is_file() && !is_first_file && is_stray(&path.to_string_lossy()) {
                self.skipped.push(path.clone());
            } else if path.is_dir() || is_glob(path) || is_url(path) {
                let is_output = paths.len() > 1 && path.join("_state").exists();
                ensure!(!is_output, "{} is an OUTPUT_DIR; check the spelling of the command after it", path.display());
                self.add_directory(path, paths.len() == 1).await?;
            } else {
                path.metadata().with_context(|| path.display().to_string())?;
                self.add_file(path, is_parquet(path))?;
            }
        }
        Ok(self.finish())
    }

    /// Assigns a run's only input file to the first job, if that job has no input yet, or if this is its file under
    /// another name.
    async fn claim_first_job(
        &mut self,
        file: &Path,
        position: impl AsyncFnOnce() -> Result<Option<FilePosition>>,
    ) -> Result<()> {
        let key = key_of_file(file);
        if self.owners.first_file.contains(&key)
            || self.owners.folder_of(&key, false).is_some_and(|folder| folder.is_tree)
        {
            return Ok(());
        }
        let is_unowned = self.owners.folder_of(&key, false).is_none();
        if self.owners.is_first_job_free() && is_unowned {
            self.owners.first_file.push(key);
        } else if !self.owners.first_file.is_empty() {
            match position().await? {
                None if is_unowned => self.owners.first_file = vec![key],
                Some(at) if self.input.holds(file, &at).await => self.owners.first_file.push(key),
                _ => {}
            }
        }
        Ok(())
    }

    /// Searches for the first job's file under another name, in case it was moved or compressed. It searches only in
    /// the first run after the file has disappeared.
    async fn follow_first_file(
        &mut self,
        paths: &[PathBuf],
        position: impl AsyncFnOnce() -> Result<Option<FilePosition>>,
    ) -> Result<()> {
        let Some(last) = self.owners.first_file.last().cloned() else { return Ok(()) };
        let is_gone = self.owners.first_file.iter().all(|name| !name.exists());
        let was_gone = std::mem::replace(&mut self.owners.has_lost_first_file, is_gone);
        if !is_gone || was_gone {
            return Ok(());
        }
        let Some(at) = position().await?.filter(|at| at.offset > 0) else { return Ok(()) };
        let neighbours = last.parent().and_then(|dir| dir.read_dir().ok()).into_iter().flatten().flatten();
        for file in files_of(self.input, paths).into_iter().chain(neighbours.map(|entry| entry.path())) {
            if file.is_file() && self.input.holds(&file, &at).await {
                self.owners.first_file.push(file);
                self.owners.has_lost_first_file = false;
                break;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, is_parquet: bool) -> Result<()> {
        let key = key_of_file(path);
        if self.owners.first_file.contains(&key) {
            // If the inputs include two names of that file, load only the later one, which is taken to be the longer
            // copy.
            self.loads.retain(|load| load.scope != Scope::File);
            self.loads.push(self.load(&self.owners.first_job, path, Scope::File, None));
            return Ok(());
        }
        let Folder { root, job, is_parquet, .. } = self.owners.add_file(&key, is_parquet);
        let name = key.strip_prefix(&root)?;
        let shown = path.ancestors().nth(name.iter().count()).filter(|dir| key_of_root(dir) == root);
        let shown = shown.map_or(root.as_path(), |dir| if dir.as_os_str().is_empty() { Path::new(".") } else { dir });
        let new = Named { path: shown.to_owned(), is_parquet, names: BTreeSet::new() };
        let name = name.to_str().with_context(|| format!("the name of {} is not UTF-8; rename it", path.display()))?;
        self.named.entry((root, job)).or_insert(new).names.insert(name.to_owned());
        Ok(())
    }

    async fn add_directory(&mut self, path: &Path, is_only_input: bool) -> Result<()> {
        let root = key_of_root(path);
        let glob = path.to_string_lossy();
        // A glob with an extension selects the data files itself, so none of its matches is skipped as stray.
        let is_exact = is_glob(path) && path.extension().is_some_and(|extension| extension != "*");
        let is_shared =
            !self.owners.first_file.is_empty() || self.owners.folders.iter().any(|other| other.root != root);
        let is_listed = !is_exact || is_shared || !is_url(path) || Kind::of(&glob).is_none();
        let listed = if is_listed { self.input.list(path)? } else { Vec::new() };
        let takes_first_job = is_only_input && self.replaces_first_root(&root, &data_names(&listed))?;
        let declared = Kind::of(&glob).filter(|_| is_exact);
        let mut files = match declared.map(Content::Records) {
            Some(content) => listed.into_iter().map(|(name, file)| Listed { name, file, content }).collect(),
            None => classify(&root, listed, &mut self.owners.objects).await?,
        };
        if let Some(object) = files.iter().find(|listed| listed.file == path) {
            return self.add_file(path, object.content == PARQUET);
        }
        let earlier = self.owners.folders.iter().find(|folder| folder.root == root).and_then(|folder| folder.kind);
        let skipped = if is_exact { BTreeSet::new() } else { self.skip_strays(&root, &mut files, earlier) };

        let (parquet, text): (Vec<_>, Vec<_>) = files.into_iter().partition(|listed| listed.content == PARQUET);
        let has_parquet = !parquet.is_empty() || (text.is_empty() && declared.or(earlier) == Some(Kind::Parquet));
        let without = |others: &[Listed]| others.iter().map(|other| &other.name).chain(&skipped).cloned().collect();
        if !text.is_empty() || !has_parquet {
            let named = declared.or_else(|| text.iter().find_map(named_kind));
            // A glob does not change the format that is already recorded for its folder.
            let recorded = named.filter(|_| !is_exact || earlier.is_none());
            let folder = self.owners.add_directory(&root, recorded, takes_first_job);
            if !is_exact && text.iter().any(|listed| listed.content == Content::Unclear) {
                self.owners.note_any_text(&root);
            }
            self.add_load(path, &Folder { kind: named.or(folder.kind), ..folder }, &text, without(&parquet), is_exact)?;
        }
        if has_parquet {
            let folder = self.owners.add_directory(&root, Some(Kind::Parquet), takes_first_job);
            self.add_load(path, &Folder { kind: Some(Kind::Parquet), ..folder }, &parquet, without(&text), is_exact)?;
        }
        Ok(())
    }

    /// Removes the stray files from `files`, and returns their names.
    fn skip_strays(&mut self, root: &Path, files: &mut Vec<Listed>, earlier: Option<Kind>) -> BTreeSet<String> {
        let has_text = files.iter().any(|listed| matches!(listed.content, Content::Records(Kind::Csv | Kind::Json)));
        // If no file had a known format at first, as in a folder of word lists, the folder accepts any text from then
        // on.
        let is_typed = earlier.is_some() || files.iter().any(|one| one.content == PARQUET || named_kind(one).is_some());
        let takes_any_text = !is_typed || self.owners.folders.iter().any(|one| one.root == root && one.takes_any_text);
        let is_skipped = |listed: &mut Listed| match listed.content {
            _ if self.owners.first_file.contains(&root.join(&listed.name)) => false,
            Content::Stray => true,
            Content::Unclear | Content::Indented { .. } => {
                !takes_any_text || (has_text && listed.name.ends_with(".json"))
            }
            PARQUET => has_text && !cfg!(feature = "parquet"),
            Content::Records(_) | Content::Unreadable => false,
        };
        let (names, paths): (_, Vec<_>) = files.extract_if(.., is_skipped).map(|one| (one.name, one.file)).unzip();
        self.skipped.extend(paths);
        names
    }

    /// Adds a load of these files by the folder's job. A file that already belongs to another job is loaded by that
    /// job.
    fn add_load(
        &mut self,
        path: &Path,
        folder: &Folder,
        files: &[Listed],
        mut excluded: BTreeSet<String>,
        is_exact: bool,
    ) -> Result<()> {
        let root = key_of_root(path);
        for Listed { name, file, .. } in files {
            let key = root.join(name);
            let is_own = self.owners.folder_of(&key, folder.is_parquet).is_some_and(|owner| owner.root == root);
            if !is_own || self.owners.first_file.contains(&key) {
                self.add_file(file, folder.is_parquet)?;
                excluded.insert(name.clone());
            }
        }
        if folder.root == root {
            let has = |kind| files.iter().any(|listed| listed.content == Content::Records(kind));
            let kind = [Kind::Csv, Kind::Json].into_iter().find(|kind| has(*kind)).or(folder.kind);
            let load = self.load(&folder.job, path, Scope::Directory { excluded, is_exact }, kind);
            let has_unclear = folder.kind.is_some() && files.iter().any(|listed| listed.content == Content::Unclear);
            let has_other_text = has(Kind::Csv) || has_unclear;
            self.loads.push(Load { is_mixed: has_other_text && has(Kind::Json), ..load });
        } else if files.is_empty() {
            report(&format!("no file matches {}", path.display()));
        }
        Ok(())
    }

    /// Returns whether the first job may continue in this directory, as it should after a move or a copy.
    ///
    /// A job identifies files by their relative names. A directory with different files under the same names therefore
    /// needs its own job.
    fn replaces_first_root(&self, root: &Path, names: &BTreeSet<String>) -> Result<bool> {
        let Some(first) = self.owners.first_root() else { return Ok(true) };
        if is_url(first) || self.owners.folders.iter().any(|folder| folder.root == root) {
            return Ok(false);
        }
        let left = if first.is_dir() { data_names(&self.input.list(first)?) } else { BTreeSet::new() };
        // Objects are not compared here. The job itself compares each one with the file that was synced from it.
        let is_copy = |name: &String| is_url(root) || starts_with(&root.join(name), &first.join(name));
        Ok(left.intersection(names).all(is_copy))
    }

    fn load(&self, job: &str, path: &Path, scope: Scope, kind: Option<Kind>) -> Load {
        let infers_quoting = !(self.owners.keeps_quoting && job == self.owners.first_job);
        let is_mixed = matches!(scope, Scope::Named(_));
        Load { job: job.to_owned(), path: path.to_owned(), scope, kind, is_mixed, infers_quoting }
    }

    fn finish(mut self) -> Vec<Load> {
        for file in self.skipped.iter().take(MAX_LISTED) {
            report(&format!(
                "skipped {file:?}, which does not look like data in a supported format; to load it, pass it as the \
                 only INPUT"
            ));
        }
        if self.skipped.len() > MAX_LISTED {
            report(&format!("skipped {} more files", self.skipped.len() - MAX_LISTED));
        }
        for ((_, job), Named { path, is_parquet, names }) in std::mem::take(&mut self.named) {
            self.loads.push(self.load(&job, &path, Scope::Named(names), is_parquet.then_some(Kind::Parquet)));
        }
        self.loads
    }
}
