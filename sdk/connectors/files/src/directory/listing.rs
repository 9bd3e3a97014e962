//! Finds the files of a directory or glob. A file is *selected* if the glob and the filter accept its name. A listing
//! can also include other files, because a selected log may have been rotated to a name that is not selected.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use glob::{MatchOptions, Pattern};
use ratified_runtime::spi::JobInfo;

use super::{Result, found::Relative, settings::Filter};
use crate::{
    FileSourceError,
    error::{check_not_url, failed},
    rotation::{generations, names::Kinship},
};

/// Writers rename such files when they are complete, and they would then be read twice.
const TEMPORARY_SUFFIXES: [&str; 6] = [".tmp", ".part", ".partial", ".filepart", ".crdownload", "._COPYING_"];
const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// A directory, and the files below it that are read.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(super) root: PathBuf,
    pattern: Pattern,
    /// The pattern's components.
    levels: Vec<Pattern>,
    /// Every name that starts with `_` is ignored, as in the tools that write Parquet files.
    hides_underscores: bool,
    filter: Option<Filter>,
    only: Option<Arc<BTreeSet<String>>>, // The exact names to read. If set, no directory is listed.
}

pub(super) struct ListedFile {
    /// The path relative to the root.
    pub(super) name: String,
    pub(super) metadata: Metadata,
    pub(super) is_selected: bool,
    pub(super) relative: Relative, // For a file in an unlisted directory: the log that it may be a generation of.
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    File,
    Directory,
}

impl Selection {
    /// An existing path is taken literally. In any other, the pattern starts at the first component with a wildcard.
    pub(crate) fn of(settings: &crate::directory::settings::Settings) -> Result<Self> {
        let path = settings.path.as_path();
        let is_literal =
            |dir: &&Path| dir.is_dir() || !(dir.exists() || dir.to_string_lossy().contains(['*', '?', '[']));
        let root = path.ancestors().find(is_literal).unwrap_or(path);
        let root =
            if settings.bucket.is_some() { bucket_root(path, root)? } else { check_not_url(path).map(|()| root)? };
        let levels: Vec<_> =
            path.strip_prefix(root).unwrap_or(path).iter().map(|level| level.to_string_lossy()).collect();
        let text = match levels.join("/") {
            name if path.is_file() => Pattern::escape(&name),
            text if text.is_empty() => "**/*".to_owned(),
            text => text,
        };
        let parse = |text| Pattern::new(text).map_err(|error| invalid(path, format!("{error}; correct the glob")));
        let pattern = parse(&text)?;
        let levels = text.split('/').map(parse).collect::<Result<_, _>>()?;
        let root = if root.as_os_str().is_empty() { ".".into() } else { root.to_owned() };
        let filter = settings.filter.clone();
        let only = settings.only.clone();
        Ok(Self { root, pattern, levels, hides_underscores: settings.options.binary.is_some(), filter, only })
    }

    /// Visits the selected files, in no particular order. Also visits the other files that `is_wanted` accepts, both in
    /// the same directories and in those that logs are rotated to.
    pub(super) fn list(
        &self,
        own: &JobInfo,
        is_wanted: impl Fn(&str) -> bool,
        mut visit: impl FnMut(ListedFile),
    ) -> Result<()> {
        if let Some(only) = &self.only {
            for name in only.iter() {
                let path = self.root.join(name);
                let metadata = match fs::metadata(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    metadata => metadata.map_err(failed(&path))?,
                };
                visit(ListedFile { name: name.clone(), metadata, is_selected: true, relative: None });
            }
            return Ok(());
        }
        let real_root = self.root.canonicalize().map_err(failed(&self.root))?;
        let logs = self.walk(&real_root, own, &is_wanted, &mut visit)?;
        for (name, relative) in self.elsewhere(&real_root, &logs).into_iter().filter(|(name, _)| is_wanted(name)) {
            if let Some(metadata) = fs::metadata(self.root.join(&name)).ok().filter(Metadata::is_file) {
                visit(ListedFile { name, metadata, is_selected: false, relative });
            }
        }
        Ok(())
    }

    /// Visits the files in the directories that the pattern reaches. Returns the selected links and `*.log` files,
    /// whose older generations may be in other directories. Leaves out the files of the job itself, `own`.
    fn walk(
        &self,
        real_root: &Path,
        own: &JobInfo,
        is_wanted: impl Fn(&str) -> bool,
        mut visit: impl FnMut(ListedFile),
    ) -> Result<Vec<String>> {
        let own = own.around(real_root); // Resolves the job's paths, and drops those that contain the root.
        // Each directory still to list, as a prefix of names and as a path without links.
        let mut dirs = vec![(String::new(), real_root.to_owned())];
        let mut logs = Vec::new();
        // A glob with an extension may pick input out of a sink's directory.
        let takes_any_type = self.levels.last().is_none_or(|level| !level.as_str().contains('.'));
        while let Some((prefix, real_dir)) = dirs.pop() {
            let dir = if prefix.is_empty() { self.root.clone() } else { self.root.join(&prefix) };
            let entries = match fs::read_dir(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && !prefix.is_empty() => continue,
                entries => entries.map_err(failed(&dir))?,
            };
            for entry in entries {
                let entry = entry.map_err(failed(&dir))?;
                let path = entry.path();
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                // The name alone decides first, which saves the metadata of most other files.
                let is_selected_dir = self.selects_dir(&name);
                let is_selected_file = self.selects_file(&name);
                let is_selected = is_selected_dir || is_selected_file;
                let is_visible = || entry.file_name().to_str().is_some_and(|last| !self.is_ignored(last, Kind::File));
                let is_listed_file = is_selected_file || (is_visible() && is_wanted(&name));
                if !is_selected_dir && !is_listed_file {
                    continue;
                }
                let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
                if is_selected_file && (is_link || name.ends_with(".log")) {
                    logs.push(name.clone());
                }
                let metadata = match fs::metadata(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound || !is_selected => continue,
                    metadata => metadata.map_err(failed(&path))?,
                };
                let is_listed = if metadata.is_dir() { is_selected_dir } else { is_listed_file && metadata.is_file() };
                let target = if is_link { path.canonicalize().ok() } else { None };
                let real = target.unwrap_or_else(|| real_dir.join(entry.file_name()));
                let is_own = own.contains(&real) || (takes_any_type && own.is_in_output(&real));
                if !is_listed || is_own || (is_link && self.is_alias(&path, &metadata)) {
                    continue;
                }
                if entry.file_name().to_str().is_none() {
                    return Err(invalid(&path, "the name is not UTF-8; rename it".to_owned()));
                }
                if metadata.is_dir() {
                    dirs.push((name + "/", real));
                } else {
                    visit(ListedFile { name, metadata, is_selected: is_selected_file, relative: None });
                }
            }
        }
        Ok(logs)
    }

    /// The possible generations of these logs in directories that are not listed. Outside the root, names are absolute.
    fn elsewhere(&self, real_root: &Path, logs: &[String]) -> Vec<(String, Relative)> {
        let paths: Vec<_> = logs.iter().map(|name| real_root.join(name)).collect();
        let name_of = |path: &Path| Some(path.strip_prefix(real_root).unwrap_or(path).to_str()?.to_owned());
        let is_unlisted = |dir: &Path| name_of(dir).is_some_and(|name| !name.is_empty() && !self.selects_dir(&name));
        let found = generations::elsewhere(&Vec::from_iter(paths.iter().map(PathBuf::as_path)), &is_unlisted);
        let named = |(log, path, kinship): (usize, PathBuf, Kinship)| {
            let name = name_of(&path).filter(|_| path.parent().is_some_and(is_unlisted))?;
            Some((name, Some(Box::new((logs.get(log)?.clone(), kinship)))))
        };
        let mut found: Vec<_> = found.into_iter().filter_map(named).collect();
        found.sort_unstable();
        found.dedup_by(|(one, _), (other, _)| one == other);
        found
    }

    pub(super) fn selects_file(&self, name: &str) -> bool {
        if let Some(only) = &self.only {
            return only.contains(name);
        }
        // A key may have brackets, and only a listing shows that.
        let matches = || self.pattern.matches_with(name, OPTIONS) || self.pattern.as_str() == name;
        !self.is_excluded(name, Kind::File) && matches() && self.filter.as_ref().is_none_or(|filter| filter.0(name))
    }

    /// A directory is entered if the pattern goes deeper, and matches it up to the first `**`.
    fn selects_dir(&self, name: &str) -> bool {
        let fixed = || self.levels.iter().take_while(|level| level.as_str() != "**");
        let goes_deeper = name.split('/').count() < self.levels.len() || fixed().count() < self.levels.len();
        let matches = || fixed().zip(name.split('/')).all(|(level, name)| level.matches(name));
        !self.is_excluded(name, Kind::Directory) && goes_deeper && matches()
    }

    /// Whether a path is outside the root, or has a component that is ignored.
    fn is_excluded(&self, name: &str, kind: Kind) -> bool {
        let kinds = std::iter::once(kind).chain(std::iter::repeat(Kind::Directory));
        Path::new(name).is_absolute() || name.rsplit('/').zip(kinds).any(|(level, kind)| self.is_ignored(level, kind))
    }

    /// Hidden and temporary names, and markers such as `_SUCCESS`, are ignored unless the pattern spells that out.
    fn is_ignored(&self, name: &str, kind: Kind) -> bool {
        let is_dir = kind == Kind::Directory;
        let spelled = || self.levels.iter().filter(|level| level.matches(name)).map(Pattern::as_str);
        let starts = |prefix| name.starts_with(prefix) && !spelled().any(|level| level.starts_with(prefix));
        let ends = |suffix| name.ends_with(suffix) && !spelled().any(|level| level.ends_with(suffix));
        // A name with `=` is a Hive partition, such as `_day=1`. One such as `_a.csv` is data, not a marker.
        starts('.')
            || (starts('_') && !name.contains(if is_dir || self.hides_underscores { '=' } else { '.' }))
            || (TEMPORARY_SUFFIXES.into_iter().any(ends) && !(is_dir && name.contains('=')))
            || (is_dir && name == "lost+found")
    }

    /// Whether a link, such as `latest.csv`, leads to something that is also read under its own name.
    fn is_alias(&self, link: &Path, metadata: &Metadata) -> bool {
        let Ok(target) = link.canonicalize() else { return false };
        let Ok(root) = self.root.canonicalize() else { return false };
        let Ok(name) = target.strip_prefix(root).map(Path::to_string_lossy) else { return false };
        if metadata.is_dir() { self.selects_dir(&name) } else { self.selects_file(&name) }
    }
}

/// The URL of the folder to list, without a final slash.
fn bucket_root<'a>(url: &Path, literal: &'a Path) -> Result<&'a Path> {
    let root = literal.to_str().unwrap_or_default().trim_end_matches('/');
    if root.split_once("://").is_none_or(|(_, bucket)| bucket.is_empty()) {
        let why = "this is not the URL of a bucket; write it as s3://bucket/prefix/*.csv".to_owned();
        return Err(FileSourceError::Bucket { path: url.to_owned(), why, is_temporary: false });
    }
    Ok(Path::new(root))
}

fn invalid(path: &Path, why: String) -> FileSourceError {
    failed(path)(io::Error::new(io::ErrorKind::InvalidInput, why))
}
