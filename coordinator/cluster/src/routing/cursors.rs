//! Tracks a caller's position in a poll that spans all partitions, and merges the partitions' responses.
//!
//! For example, a system that stages data for transactions polls for the *decisions* (commit or abort) that it must
//! apply. Its transactions can be in any partition. Each partition has its own cursor, like a consumer's offset in
//! Kafka. The caller receives all cursors as one opaque string, and passes it as `after` to its next poll.

use std::{collections::BTreeMap, fmt, str::FromStr};

use ratified_protocol::{Decision, DecisionsResponse, MAX_RESPONSE_PAYLOAD_BYTES, Payload};
use thiserror::Error;

use crate::partition::{Partition, Partitions};

/// The maximum number of decisions in one response. The next poll returns the rest.
pub(crate) const MAX_DECISIONS: usize = 1000;

/// A caller's position in each partition. Its text form is `<partition>:<cursor>`, joined by commas: `0:17,3:9`.
///
/// A partition that did not respond keeps its cursor, and a partition without a cursor is read from the beginning. This
/// type only checks a cursor's syntax. The partition interprets it, even if an earlier owner issued it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Cursors(BTreeMap<Partition, String>);

/// The `after` parameter is not a valid cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("after: must be the cursor of an earlier response")]
pub struct CursorsError;

impl Cursors {
    /// Parses the cursor of an earlier response.
    ///
    /// A standalone coordinator has no partitions, and issues a single cursor such as `17`. A caller may still hold one
    /// after the data was migrated to a cluster. It is accepted but has no meaning here, so every partition starts from
    /// the beginning.
    ///
    /// # Errors
    /// The text is malformed, repeats a partition, or names one that the cluster does not have.
    pub fn parse(text: &str, partitions: Partitions) -> Result<Self, CursorsError> {
        if is_single_cursor(text) {
            return Ok(Self::default());
        }
        let mut cursors = BTreeMap::new();
        for pair in text.split(',') {
            let (number, cursor) = pair.split_once(':').ok_or(CursorsError)?;
            if !is_single_cursor(cursor) {
                return Err(CursorsError);
            }
            let partition = number.parse().ok().and_then(|number| partitions.get(number)).ok_or(CursorsError)?;
            if cursors.insert(partition, cursor.to_owned()).is_some() {
                return Err(CursorsError);
            }
        }
        Ok(Self(cursors))
    }

    /// Returns the cursor to send to a partition, or `None` to read it from the beginning.
    pub fn of(&self, partition: Partition) -> Option<&str> {
        self.0.get(&partition).map(String::as_str)
    }

    /// Records that the caller has received a partition's items up to `cursor`.
    pub fn set(&mut self, partition: Partition, cursor: String) {
        self.0.insert(partition, cursor);
    }

    /// Merges the responses of some partitions into one, within the limits on decisions and payload bytes.
    ///
    /// A response that does not fit is dropped and its partition keeps its cursor, so a later poll returns those
    /// decisions. In a fixed order, a busy partition could fill every response and starve the later ones. `turn`
    /// therefore selects the partition that goes first, and must grow with each call.
    #[must_use]
    pub fn merge_decisions(
        mut self,
        mut responses: BTreeMap<Partition, DecisionsResponse>,
        turn: usize,
    ) -> DecisionsResponse {
        let mut order: Vec<_> = responses.keys().copied().collect();
        let first = turn % order.len().max(1);
        order.rotate_left(first);

        let mut decisions = Vec::new();
        let mut total_bytes = 0;
        for partition in order {
            let Some(response) = responses.remove(&partition) else { continue };
            let response_bytes = response.decisions.iter().map(payload_bytes).sum::<usize>();
            let fits = decisions.len() + response.decisions.len() <= MAX_DECISIONS
                && total_bytes + response_bytes <= MAX_RESPONSE_PAYLOAD_BYTES;
            // The first decisions are included whatever their size, so that the poll always makes progress.
            if fits || decisions.is_empty() {
                total_bytes += response_bytes;
                decisions.extend(response.decisions);
                self.0.insert(partition, response.cursor);
            }
        }
        DecisionsResponse::new(decisions, self.to_string())
    }
}

fn payload_bytes(decision: &Decision) -> usize {
    decision.payload.as_ref().map_or(0, Payload::len)
}

/// Returns whether `text` is the cursor of a single partition or of a standalone coordinator.
///
/// A cursor is the sequence number of an item. It is a plain number, such as `17`, if the numbering continues across
/// owners of the partition. If each owner renumbers the items, the owner's epoch (`load_count`) comes first: `5.7` is
/// item 7 of epoch 5.
fn is_single_cursor(text: &str) -> bool {
    let is_canonical_number = |text: &str| text.parse::<u64>().is_ok_and(|number| number.to_string() == text);
    match text.split_once('.') {
        Some((load_count, number)) => is_canonical_number(load_count) && is_canonical_number(number),
        None => is_canonical_number(text),
    }
}

impl fmt::Display for Cursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, cursor)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{partition}:{cursor}")?;
        }
        Ok(())
    }
}

/// Parses the cursors of a cluster with any number of partitions.
impl FromStr for Cursors {
    type Err = CursorsError;
    fn from_str(text: &str) -> Result<Self, CursorsError> {
        Self::parse(text, Partitions::MAX)
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Outcome;

    use super::*;

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    fn partition(number: u16) -> Partition {
        Partitions::MAX.get(number).unwrap()
    }

    /// Returns `count` decisions of the client `name`, each with a payload of `payload` bytes.
    fn response(name: &str, count: usize, payload: usize, cursor: &str) -> DecisionsResponse {
        let payload = (payload > 0).then(|| Payload::new(vec![0; payload]));
        let decision = Decision::new(name.parse().unwrap(), ID.parse().unwrap(), Outcome::Committed, payload);
        DecisionsResponse::new(vec![decision; count], cursor.to_owned())
    }

    /// Returns the client names of all decisions, concatenated.
    fn clients(response: &DecisionsResponse) -> String {
        response.decisions.iter().map(|decision| decision.client_name.as_str()).collect()
    }

    #[test]
    fn partition_without_a_response_keeps_its_cursor() {
        // Partition 0 has the cursor `5.7`, and partition 3 has `2.9`. Partitions 1 and 3 then respond with new
        // cursors.
        let cursors: Cursors = "0:5.7,3:2.9".parse().unwrap();
        assert_eq!([0, 1, 3].map(|number| cursors.of(partition(number))), [Some("5.7"), None, Some("2.9")]);
        let responses =
            BTreeMap::from([(partition(3), response("c", 2, 0, "6.1")), (partition(1), response("b", 1, 0, "4.1"))]);
        let merged = cursors.merge_decisions(responses, 0);
        // The result has one decision of client `b` and two of client `c`. Partition 0 still has its old cursor.
        assert_eq!((clients(&merged).as_str(), merged.cursor.as_str()), ("bcc", "0:5.7,1:4.1,3:6.1"));
    }

    #[test]
    fn response_that_does_not_fit_is_deferred_and_the_order_rotates() {
        // Partitions 0 and 1 each return the cursor `1.9`. The merged cursor shows whose response was included.
        let responses = |payload, count| {
            let entry = |number| (partition(number), response(["a", "b"][usize::from(number)], count, payload, "1.9"));
            BTreeMap::from([entry(0), entry(1)])
        };
        // Merges the responses of two partitions, each with `count` decisions of `payload` bytes. Returns the number of
        // merged decisions and the new cursor.
        let merge = |count, payload, turn| {
            let merged = Cursors::default().merge_decisions(responses(payload, count), turn);
            (merged.decisions.len(), merged.cursor)
        };
        // The limit is 1000 decisions. If only one response fits, an even `turn` takes partition 0, and an odd one
        // takes partition 1.
        assert_eq!(merge(500, 0, 0), (1000, "0:1.9,1:1.9".to_owned()));
        assert_eq!(merge(501, 0, 0), (501, "0:1.9".to_owned()));
        assert_eq!(merge(501, 0, 1), (501, "1:1.9".to_owned()));
        // The same applies to the limit on payload bytes.
        assert_eq!(merge(1, MAX_RESPONSE_PAYLOAD_BYTES / 2, 0).0, 2);
        assert_eq!(merge(1, MAX_RESPONSE_PAYLOAD_BYTES / 2 + 1, 3), (1, "1:1.9".to_owned()));
    }

    #[test]
    fn cursor_names_each_partition_of_the_cluster_at_most_once() {
        let four = Partitions::new(4).unwrap();
        for valid in ["0:1.2", "0:1.2,3:4.5", "3:18446744073709551615.0", "0:17,3:9"] {
            assert_eq!(Cursors::parse(valid, four).unwrap().to_string(), valid);
        }
        for unpartitioned in ["17.3", "17"] {
            assert_eq!(
                Cursors::parse(unpartitioned, four),
                Ok(Cursors::default()),
                "a cursor from an unpartitioned store starts from the beginning"
            );
        }
        // Each is incomplete, repeats a partition, names the nonexistent partition 4, or has a malformed number.
        for invalid in ["", "0:", "0:1.", "0:1.2,", "0:1.2,0:1.2", "4:1.2", "0:1.2.3", "0:+1.2", "0:01", "x"] {
            assert_eq!(Cursors::parse(invalid, four), Err(CursorsError), "{invalid}");
        }
    }
}
