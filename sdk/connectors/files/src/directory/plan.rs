//! Turns a listing into a `Plan`: the files to visit, and the changes to the entries. The reader requests one when its
//! queue is empty. Blocks.
//!
//! A file has *departed* if it was read, and its name is gone or has other content. Its *successor* is its renamed,
//! copied or compressed form, which must be read from the old position instead of from its start. A *deferred* file is
//! left out of this plan, and considered again in the next. An *archive* is a compressed file. A departed file's
//! *replacement* is the file that has its name at present. A new file is *claimed* once it is a successor. `kin` lists
//! the logs of which a file may be a generation, and `Kinship::Named` means that its name alone shows that.

use std::{
    cell::LazyCell,
    cmp::Reverse,
    collections::{BTreeSet, HashMap, HashSet},
    time::Instant,
};

use ratified_runtime::author::escaped;

use super::{
    Result,
    files::{Files, Likeness, Scope},
    finished::{Diff, Finished, former_name},
    found::{Found, identity, is_compressed},
    position::{Entry, State, hash},
    rewrite::{OnRewrite, Verdict},
    successors::{Departed, NewFiles},
};
use crate::{
    FilePosition, FileSourceError,
    rotation::{follow::TRUNCATION_WARNING, names as rotated, names::Kinship},
};

#[derive(Default)]
pub(super) struct Plan {
    /// Entries for files that have moved or are gone. They take effect together, before any visit.
    pub(super) entries: Vec<Entry>,
    /// The files to visit, in reverse order, so that `pop` returns the next.
    pub(super) queue: Vec<Found>,
    /// The errors that some of those visits raise.
    pub(super) visit_errors: HashMap<String, FileSourceError>,
    /// The files whose last record, or all of whose content, is left for later.
    pub(super) waiting: Vec<String>,
    /// Some file waits to settle. Without `follow`, the reader then keeps listing if `settle_time` is set.
    pub(super) is_settling: bool,
    /// Files moved during the listing, so another must follow at once.
    pub(super) is_stale: bool,
    pub(super) total_bytes: u64,
    /// A bucket decides when it is listed again.
    pub(super) next_listing: Option<Instant>,
}

impl Plan {
    fn wait_for(&mut self, file: &Found) {
        self.waiting.push(file.name.clone());
        self.is_settling = true;
    }

    fn reject(&mut self, file: &Found, error: FileSourceError) {
        self.visit_errors.insert(file.name.clone(), error);
    }
}

/// What one listing passes on to the next.
#[derive(Default)]
pub(super) struct Planner {
    /// The names whose content did not start as it was read. The reader adds those that a visit finds changed.
    pub(super) overwritten: BTreeSet<String>,
    /// The stamps of settled files that only repeat another, so that they are not compared again.
    copies: HashMap<String, u64>,
    /// The names of incomplete files, for the warning about their removal.
    incomplete: HashMap<u128, String>,
}

/// A plan that is being built.
struct Draft<'a, T> {
    files: &'a Files<T>,
    finished: &'a Finished,
    new_files: NewFiles<'a, T>,
    plan: Plan,
    /// The entries of the successors. They follow those in `plan`, which free their names.
    successors: Vec<Entry>,
    deferred: HashSet<&'a str>,
}

/// What has become of a departed file that has no successor.
#[derive(PartialEq, Eq)]
enum OldFile {
    Gone,
    /// Its entry stays, because its replacement continues it, waits or is rejected.
    Kept,
}

impl Planner {
    pub(super) fn plan<T: Send + 'static>(&mut self, files: &Files<T>, finished: &Finished) -> Result<Plan> {
        if let Some(objects) = &files.objects {
            // Objects are never renamed or appended to.
            let (Diff { changed: mut queue, incomplete: waiting, total_bytes, .. }, next) = objects.diff(finished)?;
            queue.sort_unstable_by(|one, other| other.name.cmp(&one.name));
            return Ok(Plan { queue, waiting, total_bytes, next_listing: Some(next), ..Plan::default() });
        }
        // An upload that has started again may have restored the content by now.
        for name in std::mem::take(&mut self.overwritten) {
            if let Some((file, entry)) = files.stat(&name)?.zip(finished.get(&name))
                && has_lost_read_bytes(files, &file, &entry)?
            {
                self.overwritten.insert(name);
            }
        }

        // 1. Find the departed files. A listing can miss a file that is being renamed, so a second one must confirm.
        let mut diff = files.diff(finished, Scope::Input)?;
        let departed_at_first = names_of(&self.departed(files, finished, &diff));
        let mut first_listing = Vec::new();
        if !departed_at_first.is_empty() {
            first_listing = diff.changed;
            diff = files.diff(finished, Scope::Wide)?;
            self.copies = HashMap::new();
        }
        let departed = self.departed(files, finished, &diff);

        // 2. Pass the position of each to its successor, which is among the files that are new under their names.
        let replacements: HashSet<_> = departed.iter().filter_map(|old| Some(&*old.replacement?.name)).collect();
        let is_new = |file: &&Found| replacements.contains(&*file.name) || finished.get(&file.name).is_none();
        let new: Vec<_> = diff.changed.iter().filter(is_new).collect();
        let new_files = NewFiles::new(files, finished, if departed.is_empty() { Vec::new() } else { new.clone() });
        let plan = Plan::default();
        let mut draft = Draft { files, finished, new_files, plan, successors: Vec::new(), deferred: HashSet::new() };
        let without_successor = draft.pass_on_positions(&departed)?;

        // 3. Defer the new files that only repeat another.
        self.defer_copies(&mut draft, &new, &names_of(&departed))?;
        if draft.plan.is_stale {
            return Ok(Plan { is_stale: true, ..Plan::default() });
        }

        // 4. The remaining departed files were removed or rewritten, unless files are still moving.
        let is_moving = has_successor_moved(files, &without_successor, first_listing.iter().chain(&diff.changed))?;
        for old in without_successor {
            if is_moving || !departed_at_first.contains(&old.entry.name) {
                draft.deferred.extend(old.replacement.map(|file| &*file.name));
                draft.plan.is_stale = true;
            } else if draft.apply_rewrite_rule(old)? == OldFile::Gone {
                draft.free_name(old, None)?;
                self.warn_if_incomplete(old);
            }
        }
        self.incomplete = diff.incomplete.iter().map(|name| (hash(name), name.clone())).collect();
        draft.recognize_returns(&diff)?;

        // 5. Queue the other new and changed files. A listing can be large, so it becomes the queue in place.
        let freed = draft.freed_names();
        let is_visited: Vec<_> = diff.changed.iter().map(|file| draft.prepare_visit(file, &freed)).collect();
        let Draft { mut plan, successors, .. } = draft;
        plan.entries.extend(successors);
        plan.waiting.extend(diff.incomplete);
        plan.is_settling |= diff.is_settling;
        let mut queue = diff.changed;
        let mut is_visited = is_visited.into_iter();
        queue.retain(|_| is_visited.next() == Some(true));
        sort_last_first(&mut queue, finished);
        Ok(Plan { queue, total_bytes: diff.total_bytes, ..plan })
    }

    fn departed<'a, T>(&self, files: &Files<T>, finished: &Finished, diff: &'a Diff) -> Vec<Departed<'a>> {
        let absent = |entry: &Entry| Departed { entry: *entry, replacement: None, is_overwritten: false };
        let mut departed: Vec<_> = diff.absent.iter().map(absent).collect();
        for file in &diff.changed {
            let Some(entry) = finished.get(&file.name) else { continue };
            let is_same = file.is_file_of(&entry);
            // If nothing of a log was read, no checksum would reveal that it was copied and truncated.
            let is_overwritten = is_same && (file.is_unread_log(&entry) || self.overwritten.contains(&file.name));
            let is_redelivered =
                files.settings.on_rewrite == OnRewrite::ReadAgain && file.traits.modified != entry.traits.modified;
            if !is_same || is_overwritten || is_redelivered {
                departed.push(Departed { entry, replacement: Some(file), is_overwritten });
            }
        }
        departed
    }

    fn warn_if_incomplete(&self, old: &Departed<'_>) {
        let Entry { name, state, end, .. } = old.entry;
        if state == State::Incomplete && !(old.is_overwritten && end.offset == 0) {
            let file = self.incomplete.get(&name);
            tracing::warn!(file, lines = end.lines, "a file was removed before its last record was complete");
        }
    }

    /// Defers the new files that repeat a log or a file that is being compressed. Such a copy becomes the successor
    /// once its original is gone. A file that changes during the comparison is deferred too.
    ///
    /// Marks the plan as stale if an original has been truncated or has moved since the listing.
    fn defer_copies<'a, T: Send + 'static>(
        &mut self,
        draft: &mut Draft<'a, T>,
        new: &[&'a Found],
        departed: &HashSet<u128>,
    ) -> Result<()> {
        let files = draft.files;
        let known_copies = std::mem::take(&mut self.copies);
        let new_names = LazyCell::new(|| HashSet::<&str>::from_iter(new.iter().map(|file| &*file.name)));
        for file in new.iter().filter(|file| file.is_selected) {
            if draft.new_files.claimed.contains(&*file.name) {
                continue;
            }
            let mut is_copy = known_copies.get(&file.name) == Some(&file.stamp);
            let mut has_changed = false;
            // An origin is a name that this file may have had. With `is_named`, the name alone is evidence of that.
            let infixed = rotated::infixed_logs(&file.name);
            let infixed = infixed.iter().map(|(log, kinship)| (log.as_str(), *kinship == Kinship::Named));
            for (origin, is_named) in rotated::origins(&file.name).map(|origin| (origin, true)).chain(infixed) {
                let entry = draft.finished.get(origin);
                let is_input = || entry.is_some() || (is_named && files.selection.selects_file(origin));
                if is_copy || !is_input() {
                    continue;
                }
                let listed_in_place = entry.filter(|entry| !departed.contains(&entry.name));
                let Some(original) = files.stat(origin)? else {
                    // If the listing had the original, it has just been compressed or renamed.
                    draft.plan.is_stale |= listed_in_place.is_some() || new_names.contains(origin);
                    continue;
                };
                let is_just_rotated = listed_in_place.is_some_and(|entry| !original.is_file_of(&entry));
                // With `only`, the listing may not have covered the original.
                draft.plan.is_stale |= is_just_rotated && files.settings.only.is_none();
                let may_be_copy = is_named && (is_compressed(file) || file.created >= original.created);
                if may_be_copy && !draft.new_files.is_claimed_or_read(file)? {
                    let likeness = files.likeness(file, &original)?;
                    is_copy = likeness == Likeness::Copy;
                    has_changed |= likeness == Likeness::Unknown;
                }
                // The original may have been truncated after the copy. The next listing must treat it as departed.
                if let Some(entry) = entry.filter(|entry| !is_copy && original.is_file_of(entry))
                    && !self.overwritten.contains(origin)
                    && has_lost_read_bytes(files, &original, &entry)?
                {
                    self.overwritten.insert(origin.to_owned());
                    draft.plan.is_stale = true;
                    return Ok(());
                }
            }
            let likeness = if is_copy { Likeness::Copy } else { draft.likeness_to_archive(file, departed)? };
            if has_changed || likeness != Likeness::Different {
                draft.deferred.insert(&file.name);
            }
            if likeness == Likeness::Copy && !file.is_fresh {
                self.copies.insert(file.name.clone(), file.stamp);
            }
        }
        Ok(())
    }
}

fn names_of(departed: &[Departed<'_>]) -> HashSet<u128> {
    departed.iter().map(|old| old.entry.name).collect()
}

fn has_lost_read_bytes<T: Send + 'static>(files: &Files<T>, file: &Found, entry: &Entry) -> Result<bool> {
    Ok(file.stamp != entry.stamp && !files.starts_with(file, &entry.end)?)
}

/// Whether a possible successor has moved again since it was listed. Only the next listing then shows what is gone.
fn has_successor_moved<'a, T: Send + 'static>(
    files: &Files<T>,
    departed: &[&Departed<'_>],
    listed: impl Iterator<Item = &'a Found>,
) -> Result<bool> {
    let Some(oldest) = departed.iter().map(|old| old.entry.traits).min_by_key(|traits| traits.modified) else {
        return Ok(false);
    };
    let identities: HashSet<_> = departed.iter().map(|old| identity(old.entry.stamp)).collect();
    for file in listed {
        let may_be_archive = is_compressed(file) && file.traits.is_as_recent_as(oldest);
        if (may_be_archive || identities.contains(&identity(file.stamp))) && files.has_left(file)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl<'a, T: Send + 'static> Draft<'a, T> {
    /// Whether a file is being unpacked from a finished archive that still exists.
    fn likeness_to_archive(&mut self, file: &Found, departed: &HashSet<u128>) -> Result<Likeness> {
        for name in rotated::archives(&file.name).filter(|archive| self.finished.get(archive).is_some()) {
            let archive = match self.files.stat(&name)? {
                Some(archive) => archive,
                None if departed.contains(&hash(&name)) => continue,
                // It was removed after the listing.
                None => return Ok(Likeness::Unknown),
            };
            // Unpacking sets the archive's time only at its end.
            let has_same_time = archive.traits.is_as_old_as(file.traits);
            if file.is_fresh || has_same_time {
                let likeness = self.files.likeness(file, &archive)?;
                self.plan.is_settling |= likeness == Likeness::Copy && !has_same_time;
                if likeness != Likeness::Different {
                    return Ok(likeness);
                }
            }
        }
        Ok(Likeness::Different)
    }

    /// Passes the position of each departed file to its successor. Returns those that have none.
    fn pass_on_positions<'d>(&mut self, departed: &'d [Departed<'a>]) -> Result<Vec<&'d Departed<'a>>> {
        let mut not_renamed = Vec::new();
        let mut with_successor = Vec::new();
        let mut without_successor = Vec::new();
        for old in departed {
            // A file that is only renamed out of the glob, such as to `a.csv.done`, is finished.
            let is_generation = |file: &Found| file.kin().iter().any(|(_, kinship)| *kinship == Kinship::Named);
            let is_input = |file: &&Found| file.is_selected || old.replacement.is_some() || is_generation(file);
            let Some(file) = self.new_files.renamed(&old.entry)?.filter(is_input) else {
                not_renamed.push(old);
                continue;
            };
            self.add_successor(file, old.entry.end, old.entry.traits.first);
            with_successor.push((old, file));
        }
        for old in not_renamed {
            let Some((copy, end)) = self.new_files.copied(old)? else {
                without_successor.push(old);
                continue;
            };
            let is_truncated = old.is_overwritten || !is_compressed(copy);
            // The backup of an edited file looks like a rotated copy. As a successor, it would cause the edited file to
            // be read again in full. The `OnRewrite` rule decides about an edit instead.
            let may_be_backup = is_truncated || copy.kinship(old.entry.name) != Kinship::Named;
            if let Some(path) = old.replacement.filter(|_| may_be_backup).map(|log| self.files.path(&log.name)) {
                if self.files.settings.options.is_edit(&path, &self.files.path(&copy.name)) {
                    self.deferred.insert(&copy.name);
                    without_successor.push(old);
                    continue;
                }
                if is_truncated {
                    tracing::warn!(path = %escaped(path.display()), "{TRUNCATION_WARNING}");
                }
            }
            self.add_successor(copy, end, old.entry.traits.first);
            with_successor.push((old, copy));
        }
        with_successor.into_iter().try_for_each(|(old, file)| self.free_name(old, Some(file)))?;
        Ok(without_successor)
    }

    /// The file will be read from `end` on. `first` is the tag of its first record.
    fn add_successor(&mut self, file: &'a Found, end: FilePosition, first: u32) {
        self.new_files.claimed.insert(&file.name);
        self.successors.push(file.entry(end, first));
    }

    fn is_claimed_or_deferred(&self, file: &Found) -> bool {
        self.new_files.claimed.contains(&*file.name) || self.deferred.contains(&*file.name)
    }

    fn freed_names(&self) -> HashSet<u128> {
        self.plan.entries.iter().map(|entry| entry.name).collect()
    }

    /// The name's next file will be read in full, and so will the generations that were rotated in between.
    fn free_name(&mut self, old: &Departed<'a>, successor: Option<&Found>) -> Result<()> {
        self.plan.entries.push(Entry { state: State::Gone, ..old.entry });
        for file in self.new_files.unseen_generations(old, successor)? {
            self.add_successor(file, FilePosition::default(), 0);
        }
        Ok(())
    }

    /// Compares a file that has no successor with its replacement, by the source's [`OnRewrite`] rule.
    fn apply_rewrite_rule(&mut self, old: &Departed<'a>) -> Result<OldFile> {
        let Some(file) = old.replacement.filter(|file| file.is_selected && !self.is_claimed_or_deferred(file)) else {
            return Ok(OldFile::Gone);
        };
        let rule = self.files.settings.on_rewrite;
        let path = self.files.path(&file.name);
        let lines = old.entry.end.lines;
        if rule == OnRewrite::ReadAgain && file.is_fresh {
            return Ok(OldFile::Kept);
        }
        let verdict = match self.files.outline(file, &file.name) {
            Ok(outline) => rule.classify(&old.entry, file, self.files.content(file, outline, &old.entry)?),
            Err(error) if error.is_moved() => Verdict::Wait,
            Err(error) => {
                self.plan.reject(file, error);
                return Ok(OldFile::Kept);
            }
        };
        match verdict {
            Verdict::Continue => {}
            Verdict::New if lines > 0 && self.new_files.has_generations(&old.entry) => {
                let path = escaped(path.display());
                tracing::warn!(%path, lines, "the rotated file is gone, with any lines that were not read yet");
            }
            Verdict::New => self.files.settings.report_reread(&path, lines),
            Verdict::Wait => {
                self.deferred.insert(&file.name);
                self.plan.wait_for(file);
            }
            Verdict::Overwritten => self.plan.reject(file, FileSourceError::Replaced { path, lines }),
            Verdict::Ambiguous => self.plan.reject(file, FileSourceError::Redelivered { path, lines }),
        }
        Ok(if verdict == Verdict::New { OldFile::Gone } else { OldFile::Kept })
    }

    /// Continues the files that have come back with the name, the modification time and the bytes of one that was read.
    fn recognize_returns(&mut self, diff: &Diff) -> Result<()> {
        let freed = self.freed_names();
        let gone = LazyCell::new(|| self.finished.gone());
        for file in diff.changed.iter().filter(|file| file.is_selected && file.traits.modified != 0) {
            let is_free = |last: &Entry| last.state == State::Gone || freed.contains(&last.name);
            let Some(last) = self.finished.last(&file.name).filter(is_free) else { continue };
            if self.is_claimed_or_deferred(file) {
                continue;
            }
            // The name's earlier files are kept under the keys that `prepare_visit` gives them.
            let earlier_files = || {
                let same_time = gone.get(&file.traits.modified).into_iter().flatten();
                same_time.filter(|old| old.name == former_name(last.name, old.stamp)).copied().collect::<Vec<_>>()
            };
            for old in if last.traits.modified == file.traits.modified { vec![last] } else { earlier_files() } {
                if old.end.offset > 0 && self.files.starts_with(file, &old.end)? {
                    self.successors.push(file.entry(old.end, old.traits.first));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns whether to visit a changed file, and adds the entries that must precede its visit.
    fn prepare_visit(&mut self, file: &Found, freed: &HashSet<u128>) -> bool {
        let last = self.finished.last(&file.name); // Unlike `get`, this also finds a file that is gone.
        let gone = last.filter(|last| last.state == State::Gone || freed.contains(&last.name));
        let is_successor = self.new_files.claimed.contains(&*file.name);
        let is_input = file.is_selected || is_successor || (last.is_some() && gone.is_none());
        if !is_input || self.deferred.contains(&*file.name) {
            return false;
        }
        if self.files.settings.on_rewrite == OnRewrite::ReadAgain && file.is_fresh {
            self.plan.wait_for(file);
            return false;
        }
        // Keep the entry of this name's earlier file under another key, because that file may turn up again.
        if let Some(gone) = gone.filter(|gone| gone.end.offset > 0 && identity(gone.stamp) != identity(file.stamp)) {
            self.plan.entries.push(Entry { name: former_name(gone.name, gone.stamp), state: State::Gone, ..gone });
        }
        // A new log and its new generations must be known even if they are rotated or compressed before their visit.
        let is_freed = |name: &str| freed.contains(&hash(name));
        let is_generation =
            || self.finished.get(&file.name).is_none() && file.kin().iter().any(|(log, _)| is_freed(log));
        if !freed.is_empty() && !is_successor && (is_freed(&file.name) || is_generation()) {
            let first = self.files.outline(file, &file.name).map_or(0, |outline| outline.first);
            self.plan.entries.push(file.entry(FilePosition::default(), first));
        }
        true
    }
}

/// Files are read in the order of their names, but the generations of a log precede it, oldest first.
fn sort_last_first(queue: &mut [Found], finished: &Finished) {
    queue.sort_unstable_by(|one, other| other.name.cmp(&one.name));
    let is_known =
        |log: &str| queue.binary_search_by(|file| log.cmp(&file.name)).is_ok() || finished.last(log).is_some();
    let log_of = |file: &Found| {
        let is_rotated = |log: &str, kinship| kinship == Kinship::Named || !file.is_selected || log.ends_with(".log");
        let (log, _) = file.kin().into_iter().find(|(log, kinship)| is_rotated(log, *kinship) && is_known(log))?;
        Some((file.name.clone(), log))
    };
    let logs: HashMap<_, _> = queue.iter().filter_map(log_of).collect();
    if !logs.is_empty() {
        queue.sort_by_cached_key(|file| {
            let log = logs.get(&file.name);
            let age = log.map(|_| rotated::age_key(&file.name, file.traits.modified));
            Reverse((log.unwrap_or(&file.name).clone(), age.is_none(), age))
        });
    }
}
