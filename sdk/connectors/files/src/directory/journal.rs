//! The steps since the last acknowledged position. After a seek they are repeated exactly, whichever files have
//! arrived, grown or moved since.

use std::{collections::VecDeque, sync::Arc};

use super::{
    found::{Found, removed},
    position::{Current, Entry},
};
use crate::{FilePosition, FileSourceError};

/// One pass over the unread part of a file.
#[derive(Debug, Clone)]
pub(super) struct Visit {
    pub(super) start: Current, // The file's name and identity, and the position at which the visit begins.
    /// The end of the records returned so far.
    pub(super) reached: FilePosition,
    pub(super) stamp: u64,
    pub(super) etag: Option<Arc<str>>,
    /// The size on disk.
    pub(super) size: u64,
    /// The file was modified recently, so its end may be incomplete.
    pub(super) is_fresh: bool,
    /// Set once the visit is finished.
    pub(super) outcome: Option<Entry>,
    /// The line from which the file was set aside, and why.
    pub(super) failure: Option<(u64, String)>,
}

impl Visit {
    pub(super) fn new(file: &Found, start: Current) -> Self {
        Self {
            stamp: file.stamp,
            etag: file.etag.clone(),
            size: file.size,
            is_fresh: file.is_fresh,
            ..Self::restored(start)
        }
    }

    /// The visit that a stored position is in. Its size is 0 until its file is found.
    pub(super) fn restored(start: Current) -> Self {
        let reached = start.at;
        let stamp = start.identity.map_or(0, removed); // This stamp forces another visit, wherever the file is found.
        Self { start, reached, stamp, etag: None, size: 0, is_fresh: false, outcome: None, failure: None }
    }

    pub(super) fn fail(&mut self, error: &FileSourceError) {
        let why = format!("the file is set aside from this line on, until it is changed or touched: {error}");
        self.failure = Some((self.reached.lines + 1, why));
    }
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all steps are visits")]
pub(super) enum Step {
    Visit(Visit),
    /// Files have moved or disappeared.
    Entries(Vec<Entry>),
}

#[derive(Debug)]
pub(super) struct Journal {
    steps: VecDeque<Step>,
    /// The number of the first step. Steps are numbered as `DirectoryPosition::visits` counts them.
    first: u64,
}

impl Journal {
    pub(super) fn starting_at(first: u64) -> Self {
        Self { steps: VecDeque::new(), first }
    }

    pub(super) fn get(&self, number: u64) -> Option<&Step> {
        self.steps.get(number.checked_sub(self.first)? as usize)
    }

    pub(super) fn visit(&self, number: u64) -> Option<&Visit> {
        if let Some(Step::Visit(visit)) = self.get(number) { Some(visit) } else { None }
    }

    pub(super) fn visits_from(&self, number: u64) -> impl Iterator<Item = &Visit> {
        (number..self.first + self.steps.len() as u64).filter_map(|number| self.visit(number))
    }

    pub(super) fn visit_mut(&mut self, number: u64) -> Option<&mut Visit> {
        let step = self.steps.get_mut(number.checked_sub(self.first)? as usize);
        if let Some(Step::Visit(visit)) = step { Some(visit) } else { None }
    }

    pub(super) fn push(&mut self, step: Step) {
        self.steps.push_back(step);
    }

    /// Whether reading can continue after this many steps.
    pub(super) fn covers(&self, done: u64) -> bool {
        let is_open = matches!(self.steps.back(), Some(Step::Visit(Visit { outcome: None, .. })));
        let finished_steps = if is_open { self.steps.len() - 1 } else { self.steps.len() };
        (self.first..=self.first + finished_steps as u64).contains(&done)
    }

    pub(super) fn forget_before(&mut self, number: u64) {
        while self.first < number && self.steps.pop_front().is_some() {
            self.first += 1;
        }
    }
}
