//! Finds the files that were read between two positions and are no longer there. Blocks.

use std::collections::{HashMap, HashSet};

use ratified_protocol::WallTime;
use ratified_runtime::spi::Replay;

use super::{
    DirectoryPosition, OnRewrite, Result,
    files::{Files, Scope},
    index::Index,
    position::{Entry, State, hash},
};

pub(crate) fn can_replay<T: Send + 'static>(
    files: &Files<T>,
    from: &DirectoryPosition,
    to: &DirectoryPosition,
) -> Result<Replay> {
    let index = Index::of(&files.settings, &files.selection);
    let path = files.settings.path.display();
    let before = entries(&index, from)?;
    // Without the index pages of `to`, the files that were read are unknown, so any of them may be gone.
    let Ok(after) = entries(&index, to) else {
        return Ok(Replay::Gone(format!("any file of {path} that was removed after it had been read")));
    };
    let is_new = |entry: &&Entry| before.get(&entry.name).is_none_or(|old| old.end != entry.end);
    let read: Vec<_> = after.values().filter(is_new).filter(|entry| entry.end.offset > 0).collect();
    let listed: HashMap<_, _> = files.list(Scope::Wide)?.into_iter().map(|file| (hash(&file.name), file)).collect();
    let mut present = HashSet::new();
    for entry in read.iter().filter(|entry| entry.state != State::Gone) {
        let Some(file) = listed.get(&entry.name) else { continue };
        if file.stamp == entry.stamp || files.starts_with(file, &entry.end)? {
            present.insert(entry.end);
        }
    }
    // Files are compared by their ends, because a renamed file has an entry under each name, with the same end.
    let gone: HashMap<_, _> =
        read.iter().filter(|entry| !present.contains(&entry.end)).map(|one| (one.end, one)).collect();
    let times = gone.values().map(|entry| WallTime::from_unix_millis(entry.traits.modified / 1_000_000));
    if let Some((first, last)) = times.clone().min().zip(times.max()) {
        let lines: u64 = gone.keys().map(|end| end.lines).sum();
        return Ok(Replay::Gone(match gone.len() {
            1 => format!("1 file of {path} with {lines} lines, modified at {first}"),
            count => format!("{count} files of {path} with {lines} lines, modified from {first} to {last}"),
        }));
    }
    // The index keeps one entry per name, so more visits may mean that a name had other content.
    let changed_names = after.values().filter(is_new).count() as u64;
    let expected_visits = if from.current.is_some() { changed_names + 1 } else { changed_names };
    let has_one_version =
        files.settings.on_rewrite != OnRewrite::ReadAgain && to.visits.saturating_sub(from.visits) <= expected_visits;
    Ok(if has_one_version { Replay::Complete } else { Replay::Unknown })
}

fn entries(index: &Index, position: &DirectoryPosition) -> Result<HashMap<u128, Entry>> {
    let mut entries = index.load(&position.finished)?;
    if let Some(current) = &position.current {
        let name = hash(&current.name);
        entries.insert(name, Entry { name, stamp: 0, end: current.at, traits: current.traits, state: State::Read });
    }
    Ok(entries)
}
