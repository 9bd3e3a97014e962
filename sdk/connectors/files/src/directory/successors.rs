//! Finds the *successor* of a file that has left its name: the file that has its content after it was renamed, rotated,
//! compressed or unpacked. `plan.rs` passes the read position on to that file. Blocks.
//!
//! Names, inodes and times only propose candidates, and the checksum of the bytes that were read decides. An *archive*
//! is a compressed file. `Kinship` grades how well a name marks a generation of a log: `Named` (`app.log.1`) suffices,
//! while `Likely` (`app-1.log`) and `Unrelated`, which compare greater, need more evidence. An `outline` is a file's
//! length and the hash of its first record, which `traits.first` holds for a file that was read, or 0 if unknown.

use std::collections::{HashMap, HashSet};

use super::{
    Result,
    files::{Files, Outline, record_tag},
    finished::Finished,
    found::{Found, identity, is_compressed},
    position::{Entry, hash},
};
use crate::{
    FilePosition,
    rotation::{names as rotated, names::Kinship},
};

/// A file that was read, and that its name no longer holds.
pub(super) struct Departed<'a> {
    pub(super) entry: Entry,
    /// The file that has its name now.
    pub(super) replacement: Option<&'a Found>,
    /// The replacement is the same file with other content, as after `copytruncate`.
    pub(super) is_overwritten: bool,
}

/// The files that are new under their names. Each can succeed one departed file.
pub(super) struct NewFiles<'a, T> {
    files: &'a Files<T>,
    finished: &'a Finished,
    /// Oldest first.
    all: Vec<&'a Found>,
    /// The checksums of the first records of compressed files, as far as they were needed.
    first_lines: HashMap<&'a str, Option<u32>>,
    lookup: Lookup<'a>,
    /// The names of those that are successors already.
    pub(super) claimed: HashSet<&'a str>,
}

/// The new files, by each property that can tie one to a departed file.
#[derive(Default)]
struct Lookup<'a> {
    /// Only the files without a creation time, whose identity changes with every write.
    by_inode: HashMap<u32, Vec<&'a Found>>,
    by_identity: HashMap<u32, Vec<&'a Found>>,
    /// By the hash of each name that they may have had, oldest first.
    by_origin: HashMap<u128, Vec<&'a Found>>,
    /// By the hash of a finished archive that they may have been unpacked from.
    by_archive: HashMap<u128, &'a Found>,
    /// The compressed files by their modification time, which survives both a rename and compression.
    by_modified: HashMap<u64, Vec<&'a Found>>,
    /// The compressed generations of logs. Each moves to `by_first_record` once it is needed, which opens it.
    unopened: Vec<&'a Found>,
    by_first_record: HashMap<u32, Vec<&'a Found>>,
}

impl<'a, T: Send + 'static> NewFiles<'a, T> {
    pub(super) fn new(files: &'a Files<T>, finished: &'a Finished, mut found: Vec<&'a Found>) -> Self {
        found.sort_by_cached_key(|file| rotated::age_key(&file.name, file.traits.modified));
        let mut lookup = Lookup::default();
        for &file in &found {
            lookup.by_identity.entry(identity(file.stamp)).or_default().push(file);
            if file.created.is_none() {
                lookup.by_inode.entry(file.traits.inode).or_default().push(file);
            }
            let logs = file.kin().into_iter().map(|(log, _)| hash(log));
            for origin in rotated::uncompressed(&file.name).map(hash).into_iter().chain(logs) {
                lookup.by_origin.entry(origin).or_default().push(file);
            }
            for archive in rotated::archives(&file.name).filter(|archive| finished.get(archive).is_some()) {
                lookup.by_archive.insert(hash(archive), file);
            }
            if is_compressed(file) {
                lookup.by_modified.entry(file.traits.modified).or_default().push(file);
            }
            if is_compressed(file) && rotated::logs(&file.name).next().is_some() {
                lookup.unopened.push(file);
            }
        }
        Self { files, finished, all: found, first_lines: HashMap::new(), lookup, claimed: HashSet::new() }
    }

    /// The same file under a new name.
    pub(super) fn renamed(&self, old: &Entry) -> Result<Option<&'a Found>> {
        let Lookup { by_identity, by_inode, .. } = &self.lookup;
        let same = by_identity.get(&identity(old.stamp)).into_iter().chain(by_inode.get(&old.traits.inode));
        for file in same.flatten().filter(|file| hash(&file.name) != old.name && !self.claimed.contains(&*file.name)) {
            if self.files.starts_with(file, &old.end)? {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// The compressed or unpacked form of a file, or the copy of one that was then truncated, with the position to
    /// continue from.
    pub(super) fn copied(&mut self, old: &Departed<'_>) -> Result<Option<(&'a Found, FilePosition)>> {
        let Entry { name, end, traits, .. } = old.entry;
        let any_name = self.archives_that_start_like(old)?;
        let same_time = self.lookup.by_modified.get(&traits.modified);
        if end.offset == 0 {
            // Nothing was read, so any content would match. Only an archive with the same time counts.
            let archive = same_time.into_iter().flatten().find(|file| !self.claimed.contains(&*file.name));
            return Ok(archive.filter(|_| !old.is_overwritten).map(|file| (*file, end)));
        }
        // Unpacking keeps the archive's time.
        if let Some(unpacked) = self.lookup.by_archive.get(&name).filter(|file| file.traits.is_as_old_as(traits))
            && self.files.starts_with(unpacked, &end)?
        {
            return Ok(Some((unpacked, end)));
        }
        // With delayed compression, `app.log.1` becomes `app.log.2.gz`, so only the first record ties them.
        for file in self.lookup.unopened.extract_if(.., |file| file.traits.is_as_recent_as(traits)) {
            let plain = rotated::uncompressed(&file.name).unwrap_or_default();
            let first = self.files.outline(file, plain).map_or(0, |outline| outline.first);
            self.lookup.by_first_record.entry(first).or_default().push(file);
        }
        let same_start = self.lookup.by_first_record.get(&traits.first).filter(|_| traits.first != 0);
        let related_name = self.lookup.by_origin.get(&name);
        for &file in [related_name, same_start, same_time, Some(&any_name)].into_iter().flatten().flatten() {
            if !file.traits.is_as_recent_as(traits) || self.is_claimed_or_read(file)? || self.is_backup(file, old)? {
                continue;
            }
            if self.files.starts_with(file, &end)? {
                return Ok(Some((file, end)));
            }
            // The job may have read the lines that were written between the copy and the truncation. The copy is then
            // shorter than the position, and counts as read to its end.
            let is_shorter = |Outline { length, first }| length < end.offset && first == traits.first && first != 0;
            let truncated = old.replacement.filter(|_| old.is_overwritten);
            if truncated.is_some_and(|log| self.files.outline(file, &log.name).is_ok_and(is_shorter)) {
                return Ok(self.files.end(file).map(|end| (file, end)));
            }
        }
        Ok(None)
    }

    /// An uncompressed copy is only a backup, unless the original's name has other content.
    fn is_backup(&self, copy: &Found, old: &Departed<'_>) -> Result<bool> {
        if is_compressed(copy) {
            return Ok(false);
        }
        old.replacement.map_or(Ok(true), |log| self.files.starts_with(log, &old.entry.end))
    }

    /// The compressed files of any name that start with the first record of a file whose name now has other content.
    fn archives_that_start_like(&mut self, old: &Departed<'_>) -> Result<Vec<&'a Found>> {
        let Entry { end, traits, .. } = old.entry;
        let log = old.replacement.filter(|log| end.offset > 0 && !is_compressed(log));
        let Some(log) = log else { return Ok(Vec::new()) };
        let mut archives = self.all.clone();
        archives.retain(|file| is_compressed(file) && file.traits.is_as_recent_as(traits));
        if archives.is_empty() || self.files.starts_with(log, &end)? {
            return Ok(Vec::new());
        }
        archives.retain(|file| {
            let line = *self.first_lines.entry(&file.name).or_insert_with(|| self.files.first_line(file));
            record_tag(&log.name, line) == traits.first
        });
        Ok(archives)
    }

    /// The generations of a log that were started and rotated after it was last read, and that the glob leaves out.
    pub(super) fn unseen_generations(&self, old: &Departed<'_>, successor: Option<&Found>) -> Result<Vec<&'a Found>> {
        let Entry { name, end, traits, .. } = old.entry;
        let is_log = old.replacement.is_some_and(|log| self.files.settings.options.is_log(log.name.as_ref()));
        // The successor shows how generations are named. Names that are as loose as its own are accepted.
        let loosest = successor.map(|file| file.kinship(name)).filter(|own| is_log || *own < Kinship::Unrelated);
        let is_named_like_successor = |file: &Found, kinship: Kinship| {
            loosest.is_some_and(|loosest| kinship <= loosest)
                && successor.is_some_and(|successor| rotated::are_of_one_series(&successor.name, &file.name))
        };
        // A log that was empty when it was last read has no successor. A `Likely` name then suffices for a file that is
        // compressed or in another directory.
        let lacks_example = is_log && successor.is_none() && !self.has_generations(&old.entry);
        let is_archived = |file: &Found| {
            is_compressed(file) || old.replacement.is_some_and(|log| !rotated::are_siblings(&log.name, &file.name))
        };
        let is_generation = |file: &Found| match file.kinship(name) {
            Kinship::Named => true,
            Kinship::Likely if lacks_example && is_archived(file) => true,
            // It belongs to another log.
            Kinship::Unrelated if file.kin().iter().any(|(log, _)| self.files.path(log).exists()) => false,
            kinship => is_named_like_successor(file, kinship),
        };
        // A file with the log's own time is the generation that was read, if anything was.
        let earliest = if end.offset > 0 { traits.modified.saturating_add(1) } else { traits.modified };
        let is_newer = |file: &Found| traits.modified > 0 && file.traits.modified >= earliest;

        let candidates =
            if loosest == Some(Kinship::Unrelated) { Some(&self.all) } else { self.lookup.by_origin.get(&name) };
        let mut unseen = Vec::new();
        for &file in candidates.into_iter().flatten().filter(|file| !file.is_selected && is_generation(file)) {
            let is_being_compressed =
                rotated::uncompressed(&file.name).is_some_and(|plain| self.files.path(plain).exists());
            if !is_newer(file) || is_being_compressed || self.is_claimed_or_read(file)? {
                continue;
            }
            match (old.replacement, self.files.end(file)) {
                // A copy repeats the log until that is truncated.
                (Some(log), Some(end)) if self.files.starts_with(log, &end)? => {}
                _ => unseen.push(file),
            }
        }
        Ok(unseen)
    }

    pub(super) fn has_generations(&self, old: &Entry) -> bool {
        self.lookup.by_origin.get(&old.name).into_iter().flatten().any(|file| file.kinship(old.name) == Kinship::Named)
    }

    /// Whether a file is a successor already, or was read under another name.
    pub(super) fn is_claimed_or_read(&self, file: &Found) -> Result<bool> {
        if self.claimed.contains(&*file.name) {
            return Ok(true);
        }
        for end in self.finished.ends(identity(file.stamp)) {
            if self.files.starts_with(file, &end)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
