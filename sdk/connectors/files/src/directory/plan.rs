//! Turns a listing into the work that it implies: files to visit, and changes to the list of finished files. Blocks.
//!
//! 1. Find the *departed* files: those that were read, and whose names are gone or hold other content.
//! 2. Pass the position of each to its successor, which is its renamed, copied or compressed form.
//! 3. Hold back the new files that only repeat another, such as an archive that is still being written.
//! 4. Decide what the remaining departures mean, by the source's [`OnRewrite`] rule.
//! 5. Queue the other new and changed files.

use std::{
    cell::LazyCell,
    cmp::Reverse,
    collections::{BTreeSet, HashMap, HashSet},
    time::Instant,
};

use ratified_runtime::author::escaped;

use super::{
    Result,
    files::{Files, Likeness},
    finished::{Diff, Finished, former_name},
    found::{Found, identity, is_compressed},
    position::{Entry, State, hash},
    rewrite::{OnRewrite, Verdict},
    successors::{Arrivals, Departed},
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
    /// The stamps of files that only repeat another.
    copies: HashMap<String, u64>,
    /// The names of incomplete files, for the warning about their removal.
    incomplete: HashMap<u128, String>,
}

/// One listing while it is being explained.
struct Draft<'a, T> {
    files: &'a Files<T>,
    finished: &'a Finished,
    arrivals: Arrivals<'a, T>,
    plan: Plan,
    /// The entries of the files that take a name.
    successors: Vec<Entry>,
    /// The files that are not visited this time.
    held: HashSet<&'a str>,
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
                && file.stamp != entry.stamp
                && !files.starts_with(&file, &entry.end)?
            {
                self.overwritten.insert(name);
            }
        }
        // A listing can miss a file that is being renamed, so only a second one confirms a departure.
        let mut diff = files.diff(finished, false)?;
        let before: HashSet<_> = self.departed(files, finished, &diff).iter().map(|old| old.entry.name).collect();
        let mut first_listing = Vec::new();
        if !before.is_empty() {
            first_listing = diff.changed;
            diff = files.diff(finished, true)?;
            self.copies = HashMap::new();
        }
        let departed = self.departed(files, finished, &diff);
        let holders: HashSet<_> = departed.iter().filter_map(|old| Some(&*old.holder?.name)).collect();
        let is_new = |file: &&Found| holders.contains(&*file.name) || finished.get(&file.name).is_none();
        let new: Vec<_> = diff.changed.iter().filter(is_new).collect();
        let arrivals = Arrivals::new(files, finished, if departed.is_empty() { Vec::new() } else { new.clone() });
        let plan = Plan::default();
        let mut draft = Draft { files, finished, arrivals, plan, successors: Vec::new(), held: HashSet::new() };

        let unexplained = draft.follow(&departed)?;
        if !self.hold_copies(&mut draft, &new, &departed.iter().map(|old| old.entry.name).collect())? {
            return Ok(Plan { is_stale: true, ..Plan::default() });
        }
        let is_moving = has_successor_moved(files, &unexplained, first_listing.iter().chain(&diff.changed))?;
        for old in unexplained {
            // If files are still moving, or only one listing has shown this departure, the next listing decides.
            if is_moving || !before.contains(&old.entry.name) {
                draft.held.extend(old.holder.map(|file| &*file.name));
                draft.plan.is_stale = true;
            } else if draft.is_gone(old)? {
                draft.retire(old, None)?;
                if old.entry.state == State::Incomplete && !(old.is_overwritten && old.entry.end.offset == 0) {
                    let file = self.incomplete.get(&old.entry.name);
                    let lines = old.entry.end.lines;
                    tracing::warn!(file, lines, "a file was removed before its last record was complete");
                }
            }
        }
        self.incomplete = diff.incomplete.iter().map(|name| (hash(name), name.clone())).collect();
        draft.recognize_returns(&diff)?;
        let retired: HashSet<_> = draft.plan.entries.iter().map(|entry| entry.name).collect();
        let is_visited: Vec<_> = diff.changed.iter().map(|file| draft.prepare_visit(file, &retired)).collect();
        let Draft { mut plan, successors, .. } = draft;
        plan.entries.extend(successors);
        plan.waiting.extend(diff.incomplete);
        plan.is_settling |= diff.is_settling;
        // A listing can be large, so it becomes the queue in place.
        let mut queue = diff.changed;
        let mut is_visited = is_visited.into_iter();
        queue.retain(|_| is_visited.next() == Some(true));
        sort_last_first(&mut queue, finished);
        Ok(Plan { queue, total_bytes: diff.total_bytes, ..plan })
    }

    fn departed<'a, T>(&self, files: &Files<T>, finished: &Finished, diff: &'a Diff) -> Vec<Departed<'a>> {
        let absent = |entry: &Entry| Departed { entry: *entry, holder: None, is_overwritten: false };
        let mut departed: Vec<_> = diff.absent.iter().map(absent).collect();
        for file in &diff.changed {
            let Some(entry) = finished.get(&file.name) else { continue };
            let is_same = file.is_file_of(&entry);
            let is_overwritten = is_same && (file.is_unread_log(&entry) || self.overwritten.contains(&file.name));
            let is_redelivered =
                files.settings.on_rewrite == OnRewrite::ReadAgain && file.traits.modified != entry.traits.modified;
            if !is_same || is_overwritten || is_redelivered {
                departed.push(Departed { entry, holder: Some(file), is_overwritten });
            }
        }
        departed
    }

    /// Holds back the new files that repeat a log or a file that is being compressed. Such a copy becomes the successor
    /// once its original is gone. A file that changes during the comparison waits for the next listing.
    ///
    /// Returns `false` if an original has been truncated or has moved since the listing, which is then stale.
    fn hold_copies<'a, T: Send + 'static>(
        &mut self,
        draft: &mut Draft<'a, T>,
        new: &[&'a Found],
        departed: &HashSet<u128>,
    ) -> Result<bool> {
        let files = draft.files;
        let known = std::mem::take(&mut self.copies);
        let new_names = LazyCell::new(|| HashSet::<&str>::from_iter(new.iter().map(|file| &*file.name)));
        for file in new.iter().filter(|file| file.is_selected) {
            if draft.arrivals.taken.contains(&*file.name) {
                continue;
            }
            let mut is_copy = known.get(&file.name) == Some(&file.stamp);
            let mut is_disturbed = false;
            let infixed = rotated::infixed_logs(&file.name);
            let infixed = infixed.iter().map(|(log, kinship)| (log.as_str(), *kinship == Kinship::Named));
            // An origin is a name that this file may have had. With `is_named`, the name alone is evidence of that.
            for (origin, is_named) in rotated::origins(&file.name).map(|origin| (origin, true)).chain(infixed) {
                let entry = draft.finished.get(origin);
                if is_copy || !(entry.is_some() || (is_named && files.selection.selects(origin, false))) {
                    continue;
                }
                let listed_in_place = entry.filter(|entry| !departed.contains(&entry.name));
                let Some(original) = files.stat(origin)? else {
                    // It was there when it was listed, so it has just been compressed or renamed.
                    draft.plan.is_stale |= listed_in_place.is_some() || new_names.contains(origin);
                    continue;
                };
                // It has just been rotated. With `only`, the listing may not have covered it.
                draft.plan.is_stale |=
                    files.settings.only.is_none() && listed_in_place.is_some_and(|entry| !original.is_file_of(&entry));
                let may_be_copy = is_named && (is_compressed(file) || file.created >= original.created);
                if may_be_copy && !draft.arrivals.is_spoken_for(file)? {
                    let likeness = files.likeness(file, &original)?;
                    is_copy = likeness == Likeness::Copy;
                    is_disturbed |= likeness == Likeness::Unknown;
                }
                // The log has lost the bytes that were read, so the next listing must treat it as departed.
                if let Some(entry) = entry.filter(|entry| !is_copy && original.is_file_of(entry))
                    && entry.stamp != original.stamp
                    && !self.overwritten.contains(origin)
                    && !files.starts_with(&original, &entry.end)?
                {
                    self.overwritten.insert(origin.to_owned());
                    return Ok(false);
                }
            }
            let likeness = if is_copy { Likeness::Copy } else { draft.likeness_to_archive(file, departed)? };
            if is_disturbed || likeness != Likeness::Different {
                draft.held.insert(&file.name);
            }
            if likeness == Likeness::Copy && !file.is_fresh {
                self.copies.insert(file.name.clone(), file.stamp);
            }
        }
        Ok(!draft.plan.is_stale)
    }
}

/// Whether a listed file that may continue a departed one has moved again. Only the next listing then shows what is
/// gone.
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
    fn follow<'d>(&mut self, departed: &'d [Departed<'a>]) -> Result<Vec<&'d Departed<'a>>> {
        let mut copied = Vec::new();
        let mut unexplained = Vec::new();
        let mut followed = Vec::new();
        for old in departed {
            // A file that is only renamed out of the glob, such as to `a.csv.done`, is finished.
            let is_generation = |file: &Found| file.kin().iter().any(|(_, kinship)| *kinship == Kinship::Named);
            let is_part = |file: &&Found| file.is_selected || old.holder.is_some() || is_generation(file);
            let Some(file) = self.arrivals.renamed(&old.entry)?.filter(is_part) else {
                copied.push(old);
                continue;
            };
            self.adopt(file, old.entry.end, old.entry.traits.first);
            followed.push((old, file));
        }
        for old in copied {
            let Some((file, end)) = self.arrivals.copied(old)? else {
                unexplained.push(old);
                continue;
            };
            let is_truncated = old.is_overwritten || !is_compressed(file);
            // The backup of an edited file looks like a rotated copy. Following it would read the edited file again in
            // full, so an edit stays unexplained, and the `OnRewrite` rule decides.
            let may_be_backup = is_truncated || file.kinship(old.entry.name) != Kinship::Named;
            if let Some(path) = old.holder.filter(|_| may_be_backup).map(|log| self.files.path(&log.name)) {
                if self.files.settings.options.is_edit(&path, &self.files.path(&file.name)) {
                    self.held.insert(&file.name);
                    unexplained.push(old);
                    continue;
                }
                if is_truncated {
                    tracing::warn!(path = %escaped(path.display()), "{TRUNCATION_WARNING}");
                }
            }
            self.adopt(file, end, old.entry.traits.first);
            followed.push((old, file));
        }
        followed.into_iter().try_for_each(|(old, file)| self.retire(old, Some(file)))?;
        Ok(unexplained)
    }

    /// Makes a file a successor, which is read from `end` on.
    fn adopt(&mut self, file: &'a Found, end: FilePosition, first: u32) {
        self.arrivals.taken.insert(&file.name);
        self.successors.push(file.entry(end, first));
    }

    fn is_explained(&self, file: &Found) -> bool {
        self.arrivals.taken.contains(&*file.name) || self.held.contains(&*file.name)
    }

    /// Frees a name, so that its next file is read in full.
    fn retire(&mut self, old: &Departed<'a>, successor: Option<&Found>) -> Result<()> {
        self.plan.entries.push(Entry { state: State::Gone, ..old.entry });
        for file in self.arrivals.unseen_generations(old, successor)? {
            self.adopt(file, FilePosition::default(), 0);
        }
        Ok(())
    }

    /// Whether a file without a successor is gone for good. Otherwise the file that now has its name continues it,
    /// waits, or is rejected.
    fn is_gone(&mut self, old: &Departed<'a>) -> Result<bool> {
        let Some(file) = old.holder.filter(|file| file.is_selected && !self.is_explained(file)) else {
            return Ok(true);
        };
        let rule = self.files.settings.on_rewrite;
        let path = self.files.path(&file.name);
        let lines = old.entry.end.lines;
        if rule == OnRewrite::ReadAgain && file.is_fresh {
            return Ok(false);
        }
        let verdict = match self.files.outline(file, &file.name) {
            Ok(outline) => rule.classify(&old.entry, file, self.files.content(file, outline, &old.entry)?),
            Err(error) if error.is_moved() => Verdict::Wait,
            Err(error) => {
                self.plan.reject(file, error);
                return Ok(false);
            }
        };
        match verdict {
            Verdict::Continue => {}
            Verdict::New if lines > 0 && self.arrivals.has_generations(&old.entry) => {
                let path = path.display();
                tracing::warn!(path = %escaped(&path), lines, "the rotated file is gone, with any lines that were not \
                    read yet");
            }
            Verdict::New => self.files.settings.report_reread(&path, lines),
            Verdict::Wait => {
                self.held.insert(&file.name);
                self.plan.wait_for(file);
            }
            Verdict::Overwritten => self.plan.reject(file, FileSourceError::Replaced { path, lines }),
            Verdict::Ambiguous => self.plan.reject(file, FileSourceError::Redelivered { path, lines }),
        }
        Ok(verdict == Verdict::New)
    }

    /// Continues the files that have come back with the name, the modification time and the bytes of one that was read.
    fn recognize_returns(&mut self, diff: &Diff) -> Result<()> {
        let retired: HashSet<_> = self.plan.entries.iter().map(|entry| entry.name).collect();
        let gone = LazyCell::new(|| self.finished.gone());
        for file in diff.changed.iter().filter(|file| file.is_selected && file.traits.modified != 0) {
            let is_free = |last: &Entry| last.state == State::Gone || retired.contains(&last.name);
            let Some(last) = self.finished.last(&file.name).filter(is_free) else { continue };
            if self.is_explained(file) {
                continue;
            }
            let former = || {
                let same_time = gone.get(&file.traits.modified).into_iter().flatten();
                same_time.filter(|old| old.name == former_name(last.name, old.stamp)).copied().collect::<Vec<_>>()
            };
            for old in if last.traits.modified == file.traits.modified { vec![last] } else { former() } {
                if old.end.offset > 0 && self.files.starts_with(file, &old.end)? {
                    self.successors.push(file.entry(old.end, old.traits.first));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns whether to visit a changed file, and adds the entries that must precede its visit.
    fn prepare_visit(&mut self, file: &Found, retired: &HashSet<u128>) -> bool {
        let last = self.finished.last(&file.name);
        let gone = last.filter(|last| last.state == State::Gone || retired.contains(&last.name));
        let is_known = last.is_some() && gone.is_none();
        let is_successor = self.arrivals.taken.contains(&*file.name);
        if self.held.contains(&*file.name) || !(file.is_selected || is_successor || is_known) {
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
        let is_retired = |name: &str| retired.contains(&hash(name));
        let is_generation =
            || self.finished.get(&file.name).is_none() && file.kin().iter().any(|(log, _)| is_retired(log));
        if !retired.is_empty() && !is_successor && (is_retired(&file.name) || is_generation()) {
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
