//! Opens the file of a visit, also after it has been rotated. Blocks.
//!
//! `Current` is the place in a partly read file. `Traits` distinguish a file from the next one under its name: the
//! inode, the time, a hash of the first record and a sample of the content. `Kinship` grades how well a name marks a
//! generation of a log, and `Unrelated` is the greatest.

use super::{
    Result,
    bucket::objects::Objects,
    files::{Files, Scope, first_record},
    finished::Finished,
    found::{Found, identity, is_compressed, removed},
    journal::Visit,
    position::{Current, Traits, hash},
    rewrite::{OnRewrite, Verdict},
    sample::Sample,
};
use crate::{
    FileSourceError,
    position::FilePosition,
    records::decode::Decoder,
    rotation::{generations::MAX_SEARCHES, names as rotated, names::Kinship},
};

/// The unread part of a listed file.
pub(super) fn unread(file: &Found, finished: &Finished) -> Current {
    let name = file.name.clone();
    let at = finished.get(&file.name).map(|entry| entry.end).unwrap_or_default();
    Current { name, at, length: 0, identity: Some(identity(file.stamp)), traits: file.traits }
}

impl<T: Send + 'static> Files<T> {
    /// Starts to read a listed file. `None` if it may have been rotated since, and the caller must then list again.
    pub(super) fn begin(&self, listed: &Found, finished: &Finished) -> Result<Option<(Visit, Decoder<T>)>> {
        if let Some(objects) = &self.objects {
            return self.begin_object(objects, listed, finished);
        }
        let is_listed = |file: &Found| file.is(identity(listed.stamp), listed.traits);
        let is_redelivered =
            |file: &Found| self.settings.on_rewrite == OnRewrite::ReadAgain && file.stamp != listed.stamp;
        // Taken before reading, so that any later write causes another visit.
        let Some(file) = self.stat(&listed.name)?.filter(|file| is_listed(file) && !is_redelivered(file)) else {
            return Ok(None);
        };
        let mut start = unread(&file, finished);
        // The file may have been read further under another name.
        let offset = start.at.offset;
        for end in finished.ends(identity(file.stamp)).into_iter().filter(|end| end.offset > offset) {
            if self.starts_with(&file, &end)? {
                start.at = end;
                break;
            }
        }
        let mut decoder = self.open(&file.name, file.is_fresh)?;
        start.length = decoder.input().length();
        start.traits.first = first_record(&file.name, decoder.input());
        start.traits.sample = Sample::of(decoder.input());
        // No checksum covers an unread log, so only its first record or its time shows that it was truncated.
        let is_as_noted = |noted: Traits| {
            noted.first == start.traits.first && (noted.first != 0 || noted.modified == file.traits.modified)
        };
        if finished.get(&file.name).is_some_and(|entry| file.is_unread_log(&entry) && !is_as_noted(entry.traits)) {
            return Ok(None);
        }
        if start.length < start.at.offset && !self.starts_with(&file, &start.at)? {
            return Err(FileSourceError::Changed { path: self.path(&file.name), at: start.at });
        }
        self.check_not_copied(&file, &start, finished)?; // Fails for a copy of a file that was read.
        if start.at.offset > 0 {
            decoder.resume(&start.at)?;
        }
        // The name may have gone to another file just before it was opened.
        let is_in_place = self.stat(&listed.name)?.as_ref().is_some_and(is_listed);
        Ok(is_in_place.then(|| (Visit::new(&file, start), decoder)))
    }

    /// Starts to read a listed object. `None` if it was removed since. If it was replaced, the next listing shows a
    /// change, which the checksums then explain.
    fn begin_object(
        &self,
        objects: &Objects,
        listed: &Found,
        finished: &Finished,
    ) -> Result<Option<(Visit, Decoder<T>)>> {
        let Some(download) = objects.download_listed(listed)? else { return Ok(None) };
        let mut at = FilePosition::default();
        // The job may have read a directory that was synced from this folder. Only files have an inode.
        let relative = objects.relative(&listed.name);
        let earlier = match finished.last(&listed.name) {
            Some(old) => Some((&*listed.name, old)),
            None => finished.last(&relative).filter(|old| old.traits.inode != 0).map(|old| (&*relative, old)),
        };
        if let Some((name, old)) = earlier {
            let mut content = self.content(listed, self.outline(listed, name)?, &old)?;
            if content.starts_as_read {
                // Blank lines may follow the last record.
                content.length = self.text_length(listed, &old.end).unwrap_or(content.length);
            }
            let path = self.path(&listed.name);
            let lines = old.end.lines;
            match self.settings.on_rewrite.classify_object(&old, content) {
                Verdict::Continue => at = old.end,
                Verdict::Ambiguous => return Err(FileSourceError::Redelivered { path, lines }),
                Verdict::Overwritten => return Err(FileSourceError::Replaced { path, lines }),
                Verdict::New | Verdict::Wait => self.settings.report_reread(&path, lines),
            }
        }
        let mut decoder = self.open(&listed.name, false)?;
        let first = first_record(&listed.name, decoder.input());
        let traits = Traits { first, sample: Sample::of(decoder.input()), ..listed.traits };
        if at.offset > 0 {
            decoder.resume(&at)?;
        }
        let start = Current { name: listed.name.clone(), at, length: decoder.input().length(), identity: None, traits };
        self.check_not_copied(listed, &start, finished)?;
        Ok(Some((Visit { stamp: listed.stamp, ..Visit::new(&download.found, start) }, decoder)))
    }

    fn text_length(&self, object: &Found, last_record: &FilePosition) -> Option<u64> {
        let mut input = self.input(&object.name, false).ok()?;
        input.seek(last_record).ok().map(|()| input.text_length(last_record))
    }

    /// A visit that only reports why a file cannot be read.
    pub(super) fn failed_visit(&self, file: &Found, finished: &Finished, error: &FileSourceError) -> Visit {
        let start = unread(file, finished);
        let Some(at) = self.end_of_grown_line(&file.name, &start.at) else {
            let mut visit = Visit::new(file, start);
            visit.fail(error);
            return visit;
        };
        // The last line that was read has grown since. The stamp `removed` forces a visit for the lines after it.
        let stamp = removed(identity(file.stamp));
        let failure = Some((start.at.lines, error.to_string()));
        Visit { stamp, failure, ..Visit::new(file, Current { at, ..start }) }
    }

    /// Opens a partly read file at `current`, under whichever name it has now. `None` if its content is gone.
    pub(super) fn find(&self, current: &Current, visit: &mut Visit) -> Result<Option<Decoder<T>>> {
        if let Some(objects) = &self.objects {
            let Some(download) = objects.download_or_later(&current.name, visit.etag.as_deref())? else {
                return Ok(None);
            };
            return self.reopen(&download.found, current, visit);
        }
        (0..MAX_SEARCHES).find_map(|_| self.search(current, visit).transpose()).transpose()
    }

    /// Tries the file's own name, and then its possible successors in one listing.
    fn search(&self, current: &Current, visit: &mut Visit) -> Result<Option<Decoder<T>>> {
        let known = current.identity.unwrap_or(0);
        let is_same = |file: &Found| file.is(known, current.traits);
        let mut at_name = self.stat(&current.name)?;
        // With `ReadAgain`, a modified file is a new delivery. A time of 0 is unknown.
        if self.settings.on_rewrite == OnRewrite::ReadAgain && current.traits.modified != 0 {
            at_name = at_name.filter(|file| file.traits.modified == current.traits.modified);
        }
        if let Some(file) = at_name.as_ref().filter(|file| is_same(file))
            && let Some(decoder) = self.reopen(file, current, visit)?
        {
            return Ok(Some(decoder));
        }
        // The name still has the same file, but `reopen` has just found other content in it.
        let is_truncated = at_name.as_ref().is_some_and(is_same);
        // These tests only propose candidates, which `reopen` verifies by their checksums. Every file matches at offset
        // 0, so a copy is a candidate only once something was read.
        let is_successor = |file: &Found| {
            let is_related = rotated::uncompressed(&file.name) == Some(&*current.name)
                || file.kinship(hash(&current.name)) < Kinship::Unrelated;
            let is_rotated = rotated::logs(&file.name).any(|log| rotated::logs(&current.name).any(|own| own == log));
            let is_archive = is_compressed(file)
                && (at_name.is_some() || is_related || is_rotated || file.traits.modified == current.traits.modified);
            let is_copy =
                (is_archive || (at_name.is_some() && is_related)) && file.traits.is_as_recent_as(current.traits);
            let is_renamed =
                identity(file.stamp) == known || (file.created.is_none() && file.traits.inode == current.traits.inode);
            file.name != current.name && (is_renamed || (is_copy && visit.reached.offset > 0))
        };
        let mut others = self.list(Scope::Wide)?;
        others.retain(is_successor);
        // The renamed file is tried first, then the newest copy, and last another file under the old name.
        others.sort_by_cached_key(|file| (identity(file.stamp) != known, std::cmp::Reverse(file.traits.modified)));
        others.extend(at_name.filter(|_| !is_truncated));
        others.iter().find_map(|file| self.reopen(file, current, visit).transpose()).transpose()
    }

    /// Opens this file at `current`. `None` if it lacks any bytes that the visit has already returned.
    pub(super) fn reopen(&self, file: &Found, current: &Current, visit: &mut Visit) -> Result<Option<Decoder<T>>> {
        let has_returned_more = visit.reached.offset > current.at.offset;
        if has_returned_more && file.stamp != visit.stamp && !self.starts_with(file, &visit.reached)? {
            return Ok(None);
        }
        // A visit that was restored from a position has size 0 until its file is found here.
        let is_first = visit.size == 0;
        let opened = self.open(&file.name, if is_first { file.is_fresh } else { visit.is_fresh });
        let mut decoder = match opened.and_then(|mut decoder| decoder.resume(&current.at).map(|()| decoder)) {
            Ok(decoder) => decoder,
            Err(error) if error.is_moved() || (error.is_of_one_file() && !self.starts_with(file, &current.at)?) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        decoder.input().end_at(visit.outcome.map(|outcome| outcome.end.offset)); // A finished visit ends as before.
        if is_first {
            visit.size = file.size;
            visit.is_fresh = file.is_fresh;
            visit.etag = file.etag.clone();
        }
        if file.name != current.name {
            // This stamp matches no file, so the next listing passes the position on to the new name.
            visit.stamp = removed(current.identity.unwrap_or(0));
        } else if is_first {
            visit.stamp = file.stamp;
            visit.start.identity = Some(identity(file.stamp));
            visit.start.traits = Traits { first: current.traits.first, sample: current.traits.sample, ..file.traits };
        }
        Ok(Some(decoder))
    }
}
