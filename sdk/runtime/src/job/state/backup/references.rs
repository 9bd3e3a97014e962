//! Finds the snapshots that the commits in a coordinator backup refer to.

use std::{collections::BTreeMap, fs::File, io::Read as _, path::Path};

use ratified_protocol::{BackupReader, Payload};

use crate::{
    api::BackupError,
    commit::Envelope,
    connector::{author::at, position::Checkpoint},
    job::state::format::Reference,
};

/// The coordinator stores a payload under the key `7, client, 0, transaction id`, after a version byte of 1.
const PAYLOAD_TAG: u8 = 7;
const PAYLOAD_VERSION: u8 = 1;
const READ_BYTES: usize = 1 << 20;

/// A snapshot that a restored job may start from.
pub(super) struct Needed {
    pub(super) client: String,
    pub(super) reference: Reference,
    /// It precedes a direct commit. It is needed only while that is undecided, and the job keeps it for that long.
    pub(super) is_optional: bool,
}

struct Commit {
    reference: Option<Reference>,
    is_direct: bool,
}

/// The snapshots of each client's last commit, if they are in a state store. Blocks.
pub(super) fn read(backup: &Path) -> Result<Vec<Needed>, BackupError> {
    let mut file = File::open(backup).map_err(at("open", backup))?;
    let mut reader = BackupReader::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut newest: BTreeMap<String, BTreeMap<[u8; 16], Commit>> = BTreeMap::new();
    loop {
        let length = file.read(&mut buffer).map_err(at("read", backup))?;
        let Some(bytes @ [_, ..]) = buffer.get(..length) else { break };
        reader.feed(bytes, &mut |key, value| {
            let Some((client, txn_id, commit)) = job_commit(key, value) else { return };
            let commits = newest.entry(client.to_owned()).or_default();
            commits.insert(txn_id, commit);
            if commits.len() > 2 {
                commits.pop_first();
            }
        })?;
    }
    reader.finish()?;
    Ok(newest.into_iter().flat_map(|(client, commits)| needed(&client, commits.into_values().rev())).collect())
}

fn needed(client: &str, mut newest_first: impl Iterator<Item = Commit>) -> Vec<Needed> {
    let newest = newest_first.next();
    let previous = newest_first.next().filter(|_| newest.as_ref().is_some_and(|newest| newest.is_direct));
    let need = |(commit, is_optional): (Option<Commit>, bool)| {
        Some(Needed { client: client.to_owned(), reference: commit?.reference?, is_optional })
    };
    [(newest, false), (previous, true)].into_iter().filter_map(need).collect()
}

fn job_commit<'k>(key: &'k [u8], value: &[u8]) -> Option<(&'k str, [u8; 16], Commit)> {
    let (client, txn_id) = key.strip_prefix(&[PAYLOAD_TAG])?.split_last_chunk()?;
    let client = std::str::from_utf8(client.strip_suffix(&[0])?).ok()?;
    let payload = Payload::new(value.strip_prefix(&[PAYLOAD_VERSION])?.to_vec());
    let Envelope { position, decider, .. } = Envelope::from_payload(&payload).ok()?;
    let reference = Checkpoint::decode(&position?).ok().and_then(|stored| Reference::decode(stored.state).ok()?);
    Some((client, *txn_id, Commit { reference, is_direct: decider.is_some() }))
}
