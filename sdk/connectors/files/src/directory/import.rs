//! Builds a position from a list of files that were read. Blocks.

use std::path::PathBuf;

use ratified_runtime::RecordSize;

use super::{
    DirectoryPosition, Result,
    files::{Files, Scope, first_record},
    found::identity,
    index::Index,
    position::{Current, Entry, State, Traits, hash},
};
use crate::{FilePosition, FileSourceError};

/// The selected files in the order of their names, each with its name relative to the root.
pub(crate) fn names<T: Send + 'static>(files: &Files<T>) -> Result<Vec<(String, PathBuf)>> {
    let mut listed: Vec<_> =
        files.list(Scope::Input)?.iter().map(|file| (file.name.clone(), files.path(&file.name))).collect();
    listed.sort_unstable();
    Ok(listed)
}

/// The position after these binary files, of which the last was read up to a row.
pub(crate) fn position_after<T: Send + 'static>(
    files: &Files<T>,
    names: &[String],
    last_rows: u64,
) -> Result<DirectoryPosition> {
    let index = Index::of(&files.settings, &files.selection);
    let mut position = DirectoryPosition::default();
    for (number, name) in (1..).zip(names) {
        let changed = || FileSourceError::Changed { path: files.path(name), at: FilePosition::default() };
        let file = files.stat(name)?.ok_or_else(changed)?;
        let mut input = files.input(name, false)?;
        let traits = Traits { first: first_record(name, &mut input), ..file.traits };
        let rows = input.unread_rows().min(if number == names.len() { last_rows } else { u64::MAX });
        input.take_rows(RecordSize::new(rows, 0))?;
        let at = input.position();
        if input.is_exhausted() {
            let entry = Entry { name: hash(name), stamp: file.stamp, end: at, traits, state: State::Read };
            index.add(&mut position.finished, entry)?;
            position.visits += 1;
        } else {
            let identity = Some(identity(file.stamp));
            position.set_current(Some(Current { name: name.clone(), at, length: input.length(), identity, traits }));
        }
    }
    Ok(position)
}
