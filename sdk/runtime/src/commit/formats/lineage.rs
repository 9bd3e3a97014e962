//! The lineage: a commit's record of the commits before it. It is stored as JSON at the end of the payload.

use std::time::UNIX_EPOCH;

use ratified_protocol::{CheckpointId, LastCommitted, Payload, TxnId, WallTime, beginning};
use serde::{Deserialize, Serialize};

use super::{Envelope, Notes};
use crate::{
    commit::error::{Result, RuntimeError},
    connector::{Slot, author::VersionUpTo},
    redact::{MAX_STORED_BYTES, redacted},
};

const MAX_ACTIONS: usize = 5;
const MAX_TARGETS: usize = 64;
const MAX_EFFECT_BYTES: usize = 300;
pub(crate) const MAX_DESTINATION_BYTES: usize = 1000;

/// A commit that wrote to the sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) txn: TxnId,
    /// The sink's handle as JSON. Empty if it did not fit.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) handle: String,
    /// The checksums of the places that hold its records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) places: Vec<u32>,
}

/// A command that changed a job, or a change of its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Action {
    /// When it happened.
    pub time: WallTime,
    /// The process that did it, as host and process id.
    pub owner: String,
    /// A description of the action's effect.
    pub effect: String,
    /// The operator's reason; may be empty.
    pub reason: String,
}

impl Action {
    pub(crate) fn now(owner: String, effect: &str, reason: &str) -> Self {
        Self { time: wall_time(), owner, effect: history_text(effect), reason: history_text(reason) }
    }
}

/// Keeps the start, which names the command and the input.
fn history_text(text: &str) -> String {
    beginning(&redacted(text, MAX_STORED_BYTES), MAX_EFFECT_BYTES).to_owned()
}

/// Where a job wrote before its program named another destination.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EarlierDestination {
    /// The earlier destination.
    pub destination: String,
    /// The position up to which the output is there.
    pub position: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// 2 if only a release that knows commit rows can find the last commit in the destination.
    version: VersionUpTo<2>,
    /// The newest earlier commit that wrote something.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Write>,
    /// As [`Write::places`], for this commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) places: Vec<u32>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) destination: String,
    /// The checksums of the sink's targets, if a coordinator has the position. A head record has them otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    targets: Vec<u32>,
    /// An operator has accepted all transactions in the destination up to this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) accepted: Option<TxnId>,
    /// The newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) actions: Vec<Action>,
    /// An engine made the commit. Its position is empty, and only there because a lineage needs one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_engine: bool,
    /// The engine's checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checkpoint: Option<CheckpointId>,
    #[serde(default, skip_serializing_if = "Notes::is_empty")]
    pub(crate) notes: Notes,
}

impl Lineage {
    /// The lineage that a commit carries. One of an earlier release has none.
    pub(crate) fn of(envelope: &Envelope) -> Result<Self> {
        let Some(json) = &envelope.lineage else { return Ok(Self::default()) };
        serde_json::from_slice(json).map(Self::with_masked_errors).map_err(|error| RuntimeError::Undecodable {
            what: "commit",
            why: format!("{error}; use the release that wrote it"),
        })
    }

    /// Masks secrets in the texts. Releases up to 0.7.0 stored them unmasked, and each commit inherits them.
    fn with_masked_errors(mut self) -> Self {
        for action in &mut self.actions {
            action.effect = history_text(&action.effect);
            action.reason = history_text(&action.reason);
        }
        self.notes.failing_input = self.notes.failing_input.map(|note| redacted(note, MAX_STORED_BYTES));
        self
    }

    /// The lineage that the successor of this commit inherits. If this commit has output, it becomes `previous`.
    pub(crate) fn after(txn: TxnId, payload: &Payload) -> Result<Self> {
        let envelope = Envelope::from_payload(payload)?;
        let mut lineage = Self::of(&envelope)?;
        if let Some((txn, handle)) = envelope.handle.as_deref().and_then(|handle| last_write(txn, handle)) {
            lineage.wrote(txn, handle);
        }
        Ok(lineage)
    }

    pub(crate) fn after_last(last: Option<&LastCommitted>) -> Result<Self> {
        match last {
            Some(LastCommitted { txn_id, payload: Some(payload), .. }) => Self::after(*txn_id, payload),
            _ => Ok(Self::default()),
        }
    }

    /// Makes earlier releases stop at this commit and at all later ones. They would resume from the row's base.
    pub(crate) fn require_commit_rows(&mut self) {
        self.version = VersionUpTo::LATEST;
    }

    pub(crate) fn wrote(&mut self, txn: TxnId, handle: &[u8]) {
        self.previous =
            Some(Write { txn, handle: String::from_utf8_lossy(handle).into(), places: self.places.clone() });
    }

    /// Notes that later output goes elsewhere. The tables of the last commit may then be dropped, so its handle is too.
    pub(crate) fn leave_for(&mut self, destination: &str) {
        let destination = beginning(destination, MAX_DESTINATION_BYTES);
        let is_other = !self.destination.is_empty() && !destination.is_empty() && self.destination != destination;
        if is_other && let Some(write) = &mut self.previous {
            write.handle.clear();
        }
    }

    pub(crate) fn note_targets(&mut self, targets: &[String]) {
        // A part of a long list could be disjoint from a later part.
        self.targets = if targets.len() > MAX_TARGETS { Vec::new() } else { targets.iter().map(checksum).collect() };
    }

    /// Describes the conflict if the earlier output is in none of these targets. A job may gain or lose some.
    pub(crate) fn other_targets(&self, targets: &[String]) -> Option<String> {
        let is_known = self.previous.is_some() && !self.targets.is_empty() && !targets.is_empty();
        let is_shared = targets.iter().any(|target| self.targets.contains(&checksum(target)));
        if !is_known || is_shared {
            return None;
        }
        let earlier = &self.destination;
        Some(format!("a job of this name has written to {earlier}, and this one writes to {}", targets.join(", ")))
    }

    /// Whether the output has rows that the position does not account for. Release 0.3.0 did not store this, and any of
    /// its commands may have moved the position away from input that is gone.
    pub(crate) fn has_other_input(&self) -> bool {
        self.notes.has_other_input.unwrap_or(!self.actions.is_empty())
    }

    pub(crate) fn record(&mut self, action: Action) {
        self.notes.has_other_input = Some(self.has_other_input());
        self.actions.insert(0, action);
        self.actions.truncate(MAX_ACTIONS);
    }

    /// Encodes a commit with the first form of the lineage that fits the payload limit, so that the lineage never fails
    /// a commit. If none fits, or the lineage has only defaults, only a version above 1 is stored.
    pub(crate) fn payload(&self, mut envelope: Envelope) -> Result<Payload> {
        let Self { version, accepted, is_engine, .. } = *self;
        let previous = || self.previous.clone().map(|write| Write { handle: String::new(), ..write });
        let complete = || self.clone();
        let without_handle = || Self { previous: previous(), ..self.clone() };
        let minimal = || Self { version, previous: previous(), accepted, is_engine, ..Self::default() };
        let forms: [&dyn Fn() -> Self; 3] = [&complete, &without_handle, &minimal];
        for lineage in forms.iter().map(|form| form()).filter(|lineage| *lineage != Self::default()) {
            envelope.lineage = serde_json::to_vec(&lineage).ok();
            if let Ok(payload) = envelope.to_payload() {
                return Ok(payload);
            }
        }
        // An engine's empty position only carries the lineage. Without `is_engine`, it would pass for a job's.
        envelope.position.take_if(|_| is_engine);
        let bare = Some(Self { version, ..Self::default() }).filter(|bare| *bare != Self::default());
        Envelope { lineage: bare.and_then(|bare| serde_json::to_vec(&bare).ok()), ..envelope }.to_payload()
    }

    /// The payload of an engine's transaction. It has a lineage only if the sink has claim stores, and so `places`.
    pub(crate) fn engine_payload(&self, slot: Slot, checkpoint: CheckpointId, handle: Vec<u8>) -> Result<Payload> {
        if self.places.is_empty() {
            return Envelope::new(slot, Some(handle), None).to_payload();
        }
        let lineage = Self { is_engine: true, checkpoint: Some(checkpoint), ..self.clone() };
        lineage.payload(Envelope::new(slot, Some(handle), Some(Vec::new())))
    }
}

fn checksum(target: impl AsRef<[u8]>) -> u32 {
    crc32fast::hash(target.as_ref())
}

/// Release 0.2.0 stored a commit without output with a reference in place of the handle:
/// `0x00  txnId (16 bytes)  handle`.
fn last_write(txn: TxnId, handle: &[u8]) -> Option<(TxnId, &[u8])> {
    let Some(reference) = handle.strip_prefix(&[0]) else { return Some((txn, handle)) };
    let (id, handle) = reference.split_first_chunk()?;
    Some((TxnId::from_bytes(*id).ok()?, handle))
}

pub(crate) fn wall_time() -> WallTime {
    let millis = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis());
    WallTime::from_unix_millis(millis.try_into().unwrap_or_default())
}

/// The predecessor that a payload names. Another program's payload names none.
pub(crate) fn predecessor(payload: &Payload) -> Option<Write> {
    Lineage::of(&Envelope::from_payload(payload).ok()?).ok()?.previous
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::Slot;

    fn id(number: u8) -> TxnId {
        format!("01920000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    fn envelope(handle: Option<&[u8]>, position: usize) -> Envelope {
        Envelope::new(Slot::new(0), handle.map(<[u8]>::to_vec), Some(vec![7; position]))
    }

    fn lineage() -> Lineage {
        let mut lineage = Lineage { places: vec![9], destination: "directory /out".into(), ..Lineage::default() };
        lineage.wrote(id(1), &[b'1'; 1000]);
        lineage
    }

    #[test]
    fn the_format_is_this_json() {
        let mut lineage = Lineage { accepted: Some(id(2)), ..lineage() };
        lineage.wrote(id(1), b"7");
        let previous = format!(r#""previous":{{"txn":"{}","handle":"7","places":[9]}}"#, id(1));
        let rest = format!(r#""places":[9],"destination":"directory /out","accepted":"{}""#, id(2));
        let json = format!(r#"{{"version":1,{previous},{rest}}}"#);
        let stored = Envelope::from_payload(&lineage.payload(envelope(None, 1)).unwrap()).unwrap();
        assert_eq!(stored.lineage.as_deref(), Some(json.as_bytes()));
        assert_eq!(Lineage::of(&stored).unwrap(), lineage);
        let newer = Envelope { lineage: Some(json.replacen(":1", ":3", 1).into()), ..stored };
        assert!(Lineage::of(&newer).unwrap_err().to_string().contains("version 3"));
    }

    #[test]
    fn version_2_is_inherited_and_no_position_displaces_it() {
        let mut lineage = lineage();
        lineage.require_commit_rows();
        for position in [100, 65_420, 65_500] {
            let after = Lineage::after(id(5), &lineage.payload(envelope(None, position)).unwrap()).unwrap();
            assert_eq!(after.version.get(), 2);
        }
    }

    #[test]
    fn errors_that_release_0_7_0_has_stored_are_masked_when_they_are_read() {
        let mut old = lineage();
        old.record(Action { effect: "skip: password=a".into(), ..Action::now("a:1".into(), "", "") });
        old.notes.failing_input = Some("line 2: token=b".into());
        let read = Lineage::after(id(5), &old.payload(envelope(None, 1)).unwrap()).unwrap();
        assert_eq!(read.actions[0].effect, "skip: password=***");
        assert_eq!(read.notes.failing_input.unwrap(), "line 2: token=***");
        assert_eq!(Action::now("a:1".into(), "skip: password=a", "").effect, "skip: password=***");
    }

    #[test]
    fn only_a_commit_with_output_becomes_the_predecessor() {
        let previous =
            |handle| Lineage::after(id(5), &lineage().payload(envelope(handle, 1)).unwrap()).unwrap().previous;
        assert_eq!(previous(None), lineage().previous);
        assert_eq!(previous(Some(b"8")), Some(Write { txn: id(5), handle: "8".into(), places: vec![9] }));
    }

    #[test]
    fn a_reference_of_release_0_2_0_is_a_predecessor_without_records() {
        let reference = [&[0], &id(3).as_bytes()[..], b"8"].concat();
        let after = Lineage::after(id(5), &envelope(Some(&reference), 1).to_payload().unwrap()).unwrap();
        assert_eq!(after.previous, Some(Write { txn: id(3), handle: "8".into(), places: Vec::new() }));
    }

    #[test]
    fn a_large_position_displaces_the_handle_and_then_the_rest() {
        let kept = |position| {
            let after = Lineage::after(id(5), &lineage().payload(envelope(None, position)).unwrap()).unwrap();
            (after.previous.map(|write| write.handle.len()), after.destination.len())
        };
        assert_eq!([100, 65_000, 65_420, 65_526].map(kept), [(Some(1000), 14), (Some(0), 14), (Some(0), 0), (None, 0)]);
    }
}
