//! Opens the file of a visit, also after it has been rotated. Blocks.

use super::{
    files::{Files, first_record},
    finished::{Finished, Found, identity, removed},
    journal::Visit,
    position::{Current, Traits, hash},
    rewrite::OnRewrite,
    sample::Sample,
    successors::is_compressed,
};
use crate::{
    FileSourceError,
    records::decode::Decoder,
    rotation::{generations::MAX_SEARCHES, names as rotated, names::Kinship},
};

/// A visit that has not read anything yet.
pub(super) fn visit_of(file: &Found, start: Current) -> Visit {
    Visit {
        reached: start.at,
        start,
        stamp: file.stamp,
        etag: file.etag.clone(),
        size: file.size,
        is_fresh: file.is_fresh,
        outcome: None,
        failure: None,
    }
}

/// The unread part of a listed file.
pub(super) fn unread(file: &Found, finished: &Finished) -> Current {
    let name = file.name.clone();
    let at = finished.get(&file.name).map(|entry| entry.end).unwrap_or_default();
    Current { name, at, length: 0, identity: Some(identity(file.stamp)), traits: file.traits }
}

impl<T: Send + 'static> Files<T> {
    /// Starts to read a listed file. `None` if it may have been rotated since.
    pub(super) fn begin(
        &self,
        listed: &Found,
        finished: &Finished,
    ) -> Result<Option<(Visit, Decoder<T>)>, FileSourceError> {
        if let Some(objects) = &self.objects {
            return objects.begin(self, listed, finished);
        }
        let now = || {
            Ok::<_, FileSourceError>(
                self.stat(&listed.name)?.filter(|file| file.is(identity(listed.stamp), listed.traits)),
            )
        };
        let is_redelivered =
            |file: &Found| self.settings.on_rewrite == OnRewrite::ReadAgain && file.stamp != listed.stamp;
        // Taken before reading, so that any later write causes another visit.
        let Some(file) = now()?.filter(|file| !is_redelivered(file)) else { return Ok(None) };
        let mut start = unread(&file, finished);
        // The file may have been read further under another name.
        let offset = start.at.offset;
        for end in finished.ends(identity(file.stamp)).into_iter().filter(|end| end.offset > offset) {
            if self.holds(&file, &end)? {
                start.at = end;
                break;
            }
        }
        let mut decoder = self.open(&file.name, file.is_fresh)?;
        start.length = decoder.input().length();
        start.traits.first = first_record(&file.name, decoder.input());
        start.traits.sample = Sample::of(decoder.input());
        let is_as_noted = |noted: Traits| {
            noted.first == start.traits.first && (noted.first != 0 || noted.modified == file.traits.modified)
        };
        if finished.get(&file.name).is_some_and(|entry| file.is_unread_log(&entry) && !is_as_noted(entry.traits)) {
            return Ok(None);
        }
        if start.length < start.at.offset && !self.holds(&file, &start.at)? {
            return Err(FileSourceError::Changed { path: self.path(&file.name), at: start.at });
        }
        self.check_not_copied(&file, &start, finished)?;
        if start.at.offset > 0 {
            decoder.resume(&start.at)?;
        }
        Ok(now()?.map(|_| (visit_of(&file, start), decoder)))
    }

    /// A visit that only reports why a file cannot be read.
    pub(super) fn failed_visit(&self, file: &Found, finished: &Finished, error: &FileSourceError) -> Visit {
        let start = unread(file, finished);
        let Some(at) = self.end_of_grown_line(&file.name, &start.at) else {
            let mut visit = visit_of(file, start);
            visit.fail(error);
            return visit;
        };
        // The next visit reads the lines after it.
        let stamp = removed(identity(file.stamp));
        let failure = Some((start.at.lines, error.to_string()));
        Visit { stamp, failure, ..visit_of(file, Current { at, ..start }) }
    }

    /// Opens a partly read file at `current`, under whichever name it has now. `None` if its content is gone.
    pub(super) fn find(&self, current: &Current, visit: &mut Visit) -> Result<Option<Decoder<T>>, FileSourceError> {
        if let Some(objects) = &self.objects {
            return objects.find(self, current, visit);
        }
        (0..MAX_SEARCHES).find_map(|_| self.search(current, visit).transpose()).transpose()
    }

    /// Tries the file's own name, and then its possible successors in one listing.
    fn search(&self, current: &Current, visit: &mut Visit) -> Result<Option<Decoder<T>>, FileSourceError> {
        let known = current.identity.unwrap_or(0);
        let holder = self.stat(&current.name)?;
        let is_same = |file: &Found| file.is(known, current.traits);
        let holder = holder.filter(|file| {
            self.settings.on_rewrite != OnRewrite::ReadAgain
                || [0, file.traits.modified].contains(&current.traits.modified)
        });
        if let Some(file) = holder.as_ref().filter(|file| is_same(file))
            && let Some(decoder) = self.reopen(file, current, visit)?
        {
            return Ok(Some(decoder));
        }
        let is_truncated = holder.as_ref().is_some_and(is_same);
        let is_successor = |file: &Found| {
            let is_related = rotated::uncompressed(&file.name) == Some(&*current.name)
                || file.kinship(hash(&current.name)) < Kinship::Unrelated;
            let is_rotated = rotated::logs(&file.name).any(|log| rotated::logs(&current.name).any(|own| own == log));
            let is_archive = is_compressed(file)
                && (holder.is_some() || is_related || is_rotated || file.traits.modified == current.traits.modified);
            let is_copy =
                (is_archive || (holder.is_some() && is_related)) && file.traits.is_as_recent_as(current.traits);
            let is_renamed =
                identity(file.stamp) == known || (file.created.is_none() && file.traits.inode == current.traits.inode);
            file.name != current.name && (is_renamed || (is_copy && visit.reached.offset > 0))
        };
        let mut others = self.survey(&Finished::new(Default::default()), true)?.changed;
        others.retain(is_successor);
        others.sort_by_cached_key(|file| (identity(file.stamp) != known, std::cmp::Reverse(file.traits.modified)));
        others.extend(holder.filter(|_| !is_truncated));
        others.iter().find_map(|file| self.reopen(file, current, visit).transpose()).transpose()
    }

    pub(super) fn reopen(
        &self,
        file: &Found,
        current: &Current,
        visit: &mut Visit,
    ) -> Result<Option<Decoder<T>>, FileSourceError> {
        if visit.reached.offset > current.at.offset && file.stamp != visit.stamp && !self.holds(file, &visit.reached)? {
            return Ok(None);
        }
        // After a restart, the visit does not know the file's state yet.
        let is_first = visit.size == 0;
        let opened = self.open(&file.name, if is_first { file.is_fresh } else { visit.is_fresh });
        let mut decoder = match opened.and_then(|mut decoder| decoder.resume(&current.at).map(|()| decoder)) {
            Ok(decoder) => decoder,
            Err(error) if error.is_moved() || (error.is_of_one_file() && !self.holds(file, &current.at)?) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        decoder.input().end_at(visit.outcome.map(|outcome| outcome.end.offset));
        if is_first {
            visit.size = file.size;
            visit.is_fresh = file.is_fresh;
            visit.etag = file.etag.clone();
        }
        if file.name != current.name {
            // The next listing then passes the position on to the new name.
            visit.stamp = removed(current.identity.unwrap_or(0));
        } else if is_first {
            (visit.stamp, visit.start.identity) = (file.stamp, Some(identity(file.stamp)));
            visit.start.traits = Traits { first: current.traits.first, sample: current.traits.sample, ..file.traits };
        }
        Ok(Some(decoder))
    }
}
