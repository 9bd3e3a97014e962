//! The stored forms of state. Integers are little-endian.
//!
//! ```text
//! in a commit  a snapshot or a reference; a job with timers puts its clock first
//! clock        format u8 = 3  hasEnded u8  lastTick u64 (Unix milliseconds)
//! snapshot     format u8 = 1, then for each stateful step: version u32  length u32  value (as in positions)
//!              format u8 = 4  flags u8, then the same. Only 0.4.0 wrote this; the flags are ignored
//! reference    format u8 = 2  epoch u64  checkpoint u64  length u64  crc32 u32
//! object       a snapshot, named {prefix}.{epoch}.{checkpoint}.{crc32 as 8 hex digits}.state
//! ```

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Checkpointed;
use crate::connector::position::{digest, take_counted};

const SNAPSHOT: u8 = 1;
const REFERENCE: u8 = 2;
const CLOCK: u8 = 3;
const MARKED_SNAPSHOT: u8 = 4;
const TRUNCATED: &str = "the stored state is truncated; restore the coordinator's store from a backup";

/// An epoch and a checkpoint number. They order all snapshots of a client.
pub(super) type Sequence = (u64, u64);

pub(in crate::job) async fn snapshot(states: Vec<&mut dyn Checkpointed>) -> Result<Vec<u8>, String> {
    let mut bytes = vec![SNAPSHOT];
    for state in states {
        bytes = state.save(bytes).await?;
    }
    Ok(bytes)
}

/// Appends one state to a snapshot. `encode` appends its value, and returns the size of that.
pub(super) fn append(
    snapshot: &mut Vec<u8>,
    version: u32,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<usize, String>,
) -> Result<usize, String> {
    snapshot.extend(version.to_le_bytes());
    let length_at = snapshot.len();
    snapshot.extend([0; 4]);
    let size = encode(snapshot)?;
    let length = u32::try_from(size).map_err(|error| error.to_string())?;
    snapshot.splice(length_at..length_at + 4, length.to_le_bytes());
    Ok(size)
}

fn without_header(snapshot: &[u8]) -> Result<&[u8], String> {
    match snapshot {
        [] => Ok(snapshot),
        [SNAPSHOT, rest @ ..] | [MARKED_SNAPSHOT, _, rest @ ..] => Ok(rest),
        [MARKED_SNAPSHOT] => Err(TRUNCATED.into()),
        [format, ..] => Err(format!("state format {format} was written by a newer release; upgrade the job")),
    }
}

/// Restores the states from a snapshot, which is empty for a commit without state.
pub(in crate::job) fn restore(states: Vec<&mut dyn Checkpointed>, snapshot: &[u8]) -> Result<(), String> {
    let mut rest = without_header(snapshot)?;
    for state in states {
        if !rest.is_empty() {
            let version = u32::from_le_bytes(take(&mut rest)?);
            state.restore(version, take_counted(&mut rest).ok_or(TRUNCATED)?)?;
        } else if state.may_be_missing() {
            state.reset();
        } else {
            return Err("the last commit has no state for a stateful transform; set State::allow_missing to start it \
                        empty at the current position"
                .into());
        }
    }
    if rest.is_empty() {
        return Ok(());
    }
    Err("the last commit has the state of a transform that this job lacks; keep the stateful transform, and migrate \
         its state to () if it is no longer needed"
        .into())
}

pub(in crate::job) fn is_same(first: &[u8], second: &[u8]) -> bool {
    let contents = |snapshot: &[u8]| {
        let mut rest = without_header(snapshot).ok()?;
        let mut states = Vec::new();
        while take::<4>(&mut rest).is_ok() {
            states.push(digest(take_counted(&mut rest)?).ok()?); // Equal for values with the same keys and data.
        }
        Some(states)
    };
    first == second || contents(first).is_some_and(|first| Some(first) == contents(second))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(TRUNCATED)?;
    *bytes = rest;
    Ok(*taken)
}

/// How far a job's timers have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::job) struct Clock {
    /// When they last fired, or else when the job first had them.
    pub(in crate::job) last_tick: SystemTime,
    /// They have had their final call, and no input has followed it.
    pub(in crate::job) has_ended: bool,
}

impl Clock {
    pub(in crate::job) fn starting_now() -> Self {
        Self { last_tick: SystemTime::now(), has_ended: false }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let millis = self.last_tick.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let millis = u64::try_from(millis).unwrap_or(u64::MAX);
        [&[CLOCK, u8::from(self.has_ended)][..], &millis.to_le_bytes()].concat()
    }

    pub(super) fn split(stored: &[u8]) -> Result<(Option<Self>, &[u8]), &'static str> {
        let Some(mut rest) = stored.strip_prefix(&[CLOCK]) else { return Ok((None, stored)) };
        let has_ended = take(&mut rest)? != [0];
        let elapsed = Duration::from_millis(u64::from_le_bytes(take(&mut rest)?));
        let last_tick = UNIX_EPOCH.checked_add(elapsed).ok_or(TRUNCATED)?;
        Ok((Some(Self { last_tick, has_ended }), rest))
    }
}

/// Identifies a snapshot in a state store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reference {
    sequence: Sequence,
    length: u64,
    checksum: u32,
}

impl Reference {
    pub(super) fn new(sequence: Sequence, snapshot: &[u8]) -> Self {
        Self { sequence, length: snapshot.len() as u64, checksum: crc32fast::hash(snapshot) }
    }

    pub(super) fn length(self) -> u64 {
        self.length
    }

    pub(super) fn matches(self, snapshot: &[u8]) -> bool {
        self == Self::new(self.sequence, snapshot)
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let numbers = [self.sequence.0, self.sequence.1, self.length].map(u64::to_le_bytes);
        [&[REFERENCE], numbers.as_flattened(), &self.checksum.to_le_bytes()].concat()
    }

    /// Returns `None` for anything but a reference.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, &'static str> {
        let Some(mut rest) = Clock::split(bytes)?.1.strip_prefix(&[REFERENCE]) else { return Ok(None) };
        let mut number = || take(&mut rest).map(u64::from_le_bytes);
        let sequence = (number()?, number()?);
        let length = number()?;
        Ok(Some(Self { sequence, length, checksum: u32::from_le_bytes(take(&mut rest)?) }))
    }

    pub(super) fn name(self, client: &str) -> String {
        format!("{client}.{}.{}.{:08x}.state", self.sequence.0, self.sequence.1, self.checksum)
    }
}

/// The client's name. If it has characters that file systems or object stores change, they become `_` and the name's
/// checksum follows.
pub(in crate::job) fn prefix(client: &str) -> String {
    let plain = client.replace([':', '@', '~'], "_");
    if plain == client { plain } else { format!("{plain}-{:08x}", crc32fast::hash(client.as_bytes())) }
}

pub(in crate::job) fn is_snapshot(name: &str) -> bool {
    name.rsplit('.').next() == Some("state")
}

/// The snapshots which this client wrote before `next`, newest first.
pub(super) fn written_before<'a>(
    names: impl Iterator<Item = &'a String>,
    client: &str,
    next: Sequence,
) -> std::vec::IntoIter<&'a String> {
    let mut names: Vec<_> = names.filter(|name| sequence(name, client).is_some_and(|written| written < next)).collect();
    names.sort_by_key(|name| std::cmp::Reverse(sequence(name, client)));
    names.into_iter()
}

fn sequence(name: &str, client: &str) -> Option<Sequence> {
    let parts: Vec<_> = name.rsplitn(5, '.').collect();
    let ["state", _, checkpoint, epoch, owner] = parts[..] else { return None };
    epoch.parse().ok().zip(checkpoint.parse().ok()).filter(|_| owner == client)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::state::{State, StateCell};

    const GOLDEN: &[u8] = b"\x01\x07\0\0\0\x02\0\0\0\x03\x2a";

    #[tokio::test]
    async fn snapshots_and_references_are_these_bytes() {
        let mut cell = StateCell::<u8>::new(State::version(7));
        restore(vec![&mut cell], GOLDEN).unwrap();
        assert_eq!(cell.value, 42);
        assert_eq!(snapshot(vec![&mut cell]).await.unwrap(), GOLDEN);

        let reference = Reference::new((3, 4), b"123456789");
        let bytes = b"\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x26\x39\xf4\xcb";
        assert_eq!(reference.encode(), bytes);
        assert_eq!(Reference::decode(bytes), Ok(Some(reference)));
        assert_eq!(reference.name("job"), "job.3.4.cbf43926.state");
        assert_eq!(["a.b", "a~b"].map(prefix), ["a.b", "a_b-a4542c09"]);
    }

    #[test]
    fn the_flags_of_format_4_are_ignored() {
        let marked = [b"\x04\x06", &GOLDEN[1..]].concat();
        assert_eq!(without_header(&marked), Ok(&GOLDEN[1..]));
        assert!(is_same(&marked, GOLDEN) && without_header(b"\x04").is_err());
    }

    #[test]
    fn truncated_and_newer_snapshots_are_rejected() {
        let mut cell = StateCell::<u8>::new(State::version(7));
        assert!((0..GOLDEN.len()).all(|length| restore(vec![&mut cell], &GOLDEN[..length]).is_err()));
        assert!(restore(vec![&mut cell], b"\x03").unwrap_err().contains("newer release"));
    }

    #[test]
    fn cleanup_spares_later_owners_other_clients_and_foreign_files() {
        let is_old = |name: &str| written_before([name.to_owned()].iter(), "job", (9, 5)).len() == 1;
        assert!(["job.9.4.00000000.state", "job.8.70.00000000.state"].into_iter().all(is_old));
        assert!(!["job.10.1.00000000.state", "job.1.2.3.00000000.state", "job.1.2.3.txt"].into_iter().any(is_old));
    }
}
