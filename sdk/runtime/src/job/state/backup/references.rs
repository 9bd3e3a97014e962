//! Finds the snapshots that the commits in a coordinator backup refer to.

use std::{collections::BTreeMap, fs::File, io::Read as _, path::Path};

use ratified_protocol::{BackupReader, Payload};

use crate::{
    BackupError,
    author::at,
    job::{position::Checkpoint, state::format::Reference},
    runtime::Envelope,
};

/// The coordinator stores a payload under the key `7, client, 0, transaction id`, after a version byte of 1.
const PAYLOAD_TAG: u8 = 7;
const PAYLOAD_VERSION: u8 = 1;
const READ_BYTES: usize = 1 << 20;

/// The snapshot of each client's last commit, if it is in a state store. Blocks.
pub(super) fn read(backup: &Path) -> Result<BTreeMap<String, Reference>, BackupError> {
    let mut file = File::open(backup).map_err(at("open", backup))?;
    let (mut reader, mut buffer) = (BackupReader::new(), vec![0; READ_BYTES]);
    let mut newest: BTreeMap<String, ([u8; 16], Option<Reference>)> = BTreeMap::new();
    loop {
        let length = file.read(&mut buffer).map_err(at("read", backup))?;
        let Some(bytes @ [_, ..]) = buffer.get(..length) else { break };
        reader.feed(bytes, &mut |key, value| {
            let Some((client, txn_id, reference)) = job_commit(key, value) else { return };
            let entry = newest.entry(client.to_owned()).or_default();
            if txn_id > entry.0 {
                *entry = (txn_id, reference);
            }
        })?;
    }
    reader.finish()?;
    Ok(newest.into_iter().filter_map(|(client, (_, reference))| Some((client, reference?))).collect())
}

fn job_commit<'k>(key: &'k [u8], value: &[u8]) -> Option<(&'k str, [u8; 16], Option<Reference>)> {
    let (client, txn_id) = key.strip_prefix(&[PAYLOAD_TAG])?.split_last_chunk()?;
    let client = std::str::from_utf8(client.strip_suffix(&[0])?).ok()?;
    let payload = Payload::new(value.strip_prefix(&[PAYLOAD_VERSION])?.to_vec());
    let position = Envelope::from_payload(&payload).ok()?.position?;
    let reference = Checkpoint::decode(&position).ok().and_then(|stored| Reference::decode(stored.state).ok()?);
    Some((client, *txn_id, reference))
}
