//! What is pulled from all partitions, with a cursor for each: what a participant still has to apply, what has happened.

use std::{collections::BTreeMap, fmt, str::FromStr};

use ratified_protocol::{Decision, DecisionsAnswer, MAX_RESPONSE_PAYLOAD_BYTES, Payload};
use thiserror::Error;

use crate::partition::{Partition, Partitions};

/// Most decisions of one answer; the cursor leads on.
pub const MAX_DECISIONS: usize = 1000;

/// How far somebody has heard of each partition: `<partition>:<cursor of its owner>`, joined by commas.
///
/// What a cursor of another load is worth is for the partition to say. One that has not answered keeps its piece, and one
/// without a piece is asked from the beginning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Cursors(BTreeMap<Partition, String>);

/// Not a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("after: must be the cursor of an earlier response")]
pub struct CursorsError;

impl Cursors {
    /// Reads the cursor of an earlier answer. Of one that a store without partitions has given nothing is known here.
    ///
    /// # Errors
    /// It is none.
    pub fn parse(text: &str, partitions: Partitions) -> Result<Self, CursorsError> {
        if is_piece(text) {
            return Ok(Self::default());
        }
        let mut pieces = BTreeMap::new();
        for piece in text.split(',') {
            let (number, piece) = piece.split_once(':').filter(|(_, piece)| is_piece(piece)).ok_or(CursorsError)?;
            let partition = number.parse().ok().and_then(|number| partitions.get(number)).ok_or(CursorsError)?;
            if pieces.insert(partition, piece.to_owned()).is_some() {
                return Err(CursorsError);
            }
        }
        Ok(Self(pieces))
    }

    /// What a partition is asked with.
    pub fn of(&self, partition: Partition) -> Option<&str> {
        self.0.get(&partition).map(String::as_str)
    }

    /// All of a partition up to there is told.
    pub fn set(&mut self, partition: Partition, cursor: String) {
        self.0.insert(partition, cursor);
    }

    /// One answer out of those of some partitions, within its bounds: those for which there is no room are told the next
    /// time. `turn` is a number that grows with each call, so that no partition is always the last one.
    #[must_use]
    pub fn merge_decisions(
        mut self,
        mut answers: BTreeMap<Partition, DecisionsAnswer>,
        turn: usize,
    ) -> DecisionsAnswer {
        let mut order: Vec<_> = answers.keys().copied().collect();
        let first = turn % order.len().max(1);
        order.rotate_left(first);
        let (mut decisions, mut bytes) = (Vec::new(), 0);
        for partition in order {
            let Some(answer) = answers.remove(&partition) else { continue };
            let its = answer.decisions.iter().map(payload_bytes).sum::<usize>();
            let is_first = decisions.is_empty();
            let fits =
                decisions.len() + answer.decisions.len() <= MAX_DECISIONS && bytes + its <= MAX_RESPONSE_PAYLOAD_BYTES;
            if fits || is_first {
                bytes += its;
                decisions.extend(answer.decisions);
                self.0.insert(partition, answer.cursor);
            }
        }
        DecisionsAnswer::new(decisions, self.to_string())
    }
}

fn payload_bytes(decision: &Decision) -> usize {
    decision.payload.as_ref().map_or(0, Payload::len)
}

/// Whether this is the cursor of one engine: `<loads>.<number>`, or `<number>` of what is numbered through all loads.
fn is_piece(text: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok_and(|number| number.to_string() == text);
    text.split_once('.').map_or_else(|| is_number(text), |(loads, number)| is_number(loads) && is_number(number))
}

impl fmt::Display for Cursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, piece)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{partition}:{piece}")?;
        }
        Ok(())
    }
}

/// Of a cluster of any size.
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

    fn answer(name: &str, count: usize, payload: usize, cursor: &str) -> DecisionsAnswer {
        let payload = (payload > 0).then(|| Payload::new(vec![0; payload]));
        let decision = Decision::new(name.parse().unwrap(), ID.parse().unwrap(), Outcome::Committed, payload);
        DecisionsAnswer::new(vec![decision; count], cursor.to_owned())
    }

    fn clients(answer: &DecisionsAnswer) -> String {
        answer.decisions.iter().map(|decision| decision.client_name.as_str()).collect()
    }

    #[test]
    fn a_partition_that_is_silent_keeps_its_piece() {
        let cursors: Cursors = "0:5.7,3:2.9".parse().unwrap();
        assert_eq!([0, 1, 3].map(|number| cursors.of(partition(number))), [Some("5.7"), None, Some("2.9")]);
        let answers =
            BTreeMap::from([(partition(3), answer("c", 2, 0, "6.1")), (partition(1), answer("b", 1, 0, "4.1"))]);
        let told = cursors.merge_decisions(answers, 0);
        assert_eq!((clients(&told).as_str(), told.cursor.as_str()), ("bcc", "0:5.7,1:4.1,3:6.1"));
    }

    #[test]
    fn what_has_no_room_is_told_the_next_time_and_nobody_is_always_last() {
        let answers = |payload, count| {
            let of = |number| (partition(number), answer(["a", "b"][usize::from(number)], count, payload, "1.9"));
            BTreeMap::from([of(0), of(1)])
        };
        let told = |count, payload, turn| {
            let told = Cursors::default().merge_decisions(answers(payload, count), turn);
            (told.decisions.len(), told.cursor)
        };
        assert_eq!(told(500, 0, 0), (1000, "0:1.9,1:1.9".to_owned()));
        assert_eq!(told(501, 0, 0), (501, "0:1.9".to_owned()));
        assert_eq!(told(501, 0, 1), (501, "1:1.9".to_owned()));
        assert_eq!(told(1, MAX_RESPONSE_PAYLOAD_BYTES / 2, 0).0, 2);
        assert_eq!(told(1, MAX_RESPONSE_PAYLOAD_BYTES / 2 + 1, 3), (1, "1:1.9".to_owned()));
    }

    #[test]
    fn a_cursor_has_one_piece_of_each_partition_of_this_cluster() {
        let four = Partitions::new(4).unwrap();
        for right in ["0:1.2", "0:1.2,3:4.5", "3:18446744073709551615.0", "0:17,3:9"] {
            assert_eq!(Cursors::parse(right, four).unwrap().to_string(), right);
        }
        for whole in ["17.3", "17"] {
            assert_eq!(Cursors::parse(whole, four), Ok(Cursors::default()), "of a store that had no partitions");
        }
        for wrong in ["", "0:", "0:1.", "0:1.2,", "0:1.2,0:1.2", "4:1.2", "0:1.2.3", "0:+1.2", "0:01", "x"] {
            assert_eq!(Cursors::parse(wrong, four), Err(CursorsError), "{wrong}");
        }
    }
}
