//! Finds each partition's own position for an operator's command.
//!
//! The lead of a [turn](super::turns) commits the offsets of all its followers, so a partition's newest offset may be
//! stored by another client. A position is *alone* if it neither leads nor follows, and `alone` gives that form.
//! `succeeding` puts an offset into a new turn, so that it supersedes all other records of its partition.

use std::{collections::BTreeMap, ops::Range};

use ratified_runtime::{
    Cause, ClientName,
    spi::{SharedPositions, SplitRecords},
};

use crate::source::{KafkaPosition, Partition, seek_command};

/// The partition of each client that a command covers.
pub(super) struct Partitions(pub(super) BTreeMap<ClientName, Partition>);

/// A partition's offset in one stored position.
struct Record {
    turn: u64,
    next: i64,
    position: KafkaPosition,
}

impl Record {
    fn order(&self) -> (u64, i64) {
        (self.turn, self.next)
    }
}

/// The records of each partition, oldest first.
fn by_partition<'a>(positions: impl Iterator<Item = &'a KafkaPosition>) -> BTreeMap<Partition, Vec<Record>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (partition, turn, position) in positions.flat_map(KafkaPosition::records) {
        let next = position.offset(partition.1).unwrap_or(0);
        all.entry(partition).or_default().push(Record { turn, next, position });
    }
    all.values_mut().for_each(|records| records.sort_by_key(Record::order));
    all
}

/// The newest position of each partition that these positions account for.
pub(super) fn newest_positions(positions: &[KafkaPosition]) -> BTreeMap<Partition, KafkaPosition> {
    let all = by_partition(positions.iter()).into_iter();
    all.filter_map(|(partition, mut records)| Some((partition, records.pop()?.position))).collect()
}

/// Where a partition's output ends in the destination.
enum End<'a> {
    /// At its committed position.
    Committed,
    /// At this record, or `None` if the destination has no output of the partition.
    At(Option<&'a Record>),
    /// The output of these offsets may be lost, and later output follows.
    Gap(Range<i64>),
}

/// Compares the partition's records in the destination, `published`, with those at the coordinator. `doubtful` are the
/// records of the clients whose last commit the destination may have lost.
fn published_end<'a>(
    number: i32,
    committed: Option<&KafkaPosition>,
    published: &'a [Record],
    doubtful: &[Record],
) -> End<'a> {
    let newest = published.last();
    let published_by = |turn: u64| published.iter().rfind(|record| record.turn <= turn).map_or(0, |record| record.next);
    // A doubtful record is lost if it goes beyond all that the destination has from its turn and earlier ones.
    let Some(lost) = doubtful.iter().find(|record| record.next > published_by(record.turn)) else {
        // Nothing is lost. The destination can still be ahead of the coordinator.
        let own = committed.map(|own| (own.turn(), own.offset(number).unwrap_or(0)));
        return if newest.map(Record::order) > own { End::At(newest) } else { End::Committed };
    };
    if newest.is_some_and(|newest| newest.turn > lost.turn && newest.next > lost.next) {
        return End::Gap(published_by(lost.turn)..lost.next);
    }
    // A later turn that ends where the lost one did has no output of this partition.
    End::At(published.iter().rfind(|record| record.turn <= lost.turn || record.next < lost.next))
}

/// A seek accepts the loss in each partition that it does not name, so the remedy names all that must move.
fn gap_error((topic, number): &Partition, gap: &Range<i64>, ends: &BTreeMap<&Partition, End<'_>>) -> Cause {
    let seek = seek_command(ends.iter().filter_map(|((topic, number), end)| {
        let next = match end {
            End::Committed => return None,
            End::At(record) => record.map_or(0, |record| record.next),
            End::Gap(gap) => gap.start,
        };
        Some((&**topic, *number, next))
    }));
    Cause::new(format!(
        "the destination may lack the output of {topic} [{number}] from offset {} to {}, but has later output. No \
         command alone gives exact output. To continue without the lost output of any partition, use `accept`. Only if \
         Kafka still has all records from the following offsets on, you can instead remove their output and use {seek}",
        gap.start, gap.end
    ))
}

impl SharedPositions<KafkaPosition> for Partitions {
    fn is_lead(&self, position: &KafkaPosition) -> bool {
        position.is_lead()
    }

    /// Returns each client's position as it is once all turns have ended.
    fn resolve(&self, stored: &[(ClientName, Option<KafkaPosition>)]) -> Result<Vec<Option<KafkaPosition>>, Cause> {
        let covered: BTreeMap<_, _> =
            stored.iter().filter_map(|(client, position)| Some((self.0.get(client)?, position.as_ref()))).collect();
        let mut resolved = Vec::new();
        for (client, position) in stored {
            let Some((partition, position)) = self.0.get(client).zip(position.as_ref()) else {
                resolved.push(position.clone());
                continue;
            };
            let related: Vec<_> =
                if position.is_lead() { position.held().collect() } else { Vec::from_iter(position.lead().cloned()) };
            if let Some((topic, number)) = related.iter().find(|other| !covered.contains_key(other)) {
                return Err(Cause::new(format!(
                    "{client} shares its position with {topic} [{number}], which this command does not cover. Use the \
                     group's own program and topics, or run the group again and stop it gracefully"
                )));
            }
            let lead = position.lead().and_then(|lead| *covered.get(lead)?);
            resolved.push(Some(position.alone(partition, lead)));
        }
        Ok(resolved)
    }

    /// Returns the positions for `seek --to destination`, or `None` if no partitions were ever committed together.
    fn restore(&self, splits: &[SplitRecords<KafkaPosition>]) -> Result<Option<Vec<Option<KafkaPosition>>>, Cause> {
        let mut positions = splits.iter().flat_map(|split| split.committed.iter().chain(&split.published));
        if positions.all(|position| position.is_alone() && position.records().len() <= 1) {
            return Ok(None);
        }
        let published = by_partition(splits.iter().filter_map(|split| split.published.as_ref()));
        // A client has *diverged* if the destination is ahead of the coordinator or behind it. It is still *complete*
        // if none of its commits must be written again.
        let diverged = splits.iter().filter(|split| split.has_diverged && !split.is_complete);
        let doubtful = by_partition(diverged.filter_map(|split| split.committed.as_ref()));
        let stored: Vec<_> = splits.iter().map(|split| (split.client.clone(), split.committed.clone())).collect();
        let resolved = self.resolve(&stored)?;
        let mut ends = BTreeMap::new();
        for (split, own) in splits.iter().zip(&resolved) {
            let Some(partition) = self.0.get(&split.client) else { continue };
            let published = published.get(partition).map(Vec::as_slice).unwrap_or_default();
            let doubtful = doubtful.get(partition).map(Vec::as_slice).unwrap_or_default();
            ends.insert(partition, published_end(partition.1, own.as_ref(), published, doubtful));
        }
        let restore = |(split, own): (&SplitRecords<KafkaPosition>, Option<KafkaPosition>)| {
            let Some(partition) = self.0.get(&split.client) else { return Ok(own) };
            // A diverged client accounts only for the output that the destination has.
            let history = if split.has_diverged { split.published.as_ref() } else { own.as_ref() };
            match ends.get(partition) {
                Some(End::Gap(gap)) => Err(gap_error(partition, gap, &ends)),
                Some(End::At(end)) => Ok(end.map(|end| end.position.clone().succeeding(history))),
                _ if split.has_diverged => Ok(own.as_ref().map(|own| own.only(partition.1).succeeding(history))),
                _ => Ok(own),
            }
        };
        splits.iter().zip(resolved).map(restore).collect::<Result<_, _>>().map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::sharing::tests::{offsets, partition};

    type Stored = (Option<KafkaPosition>, Option<KafkaPosition>, bool);

    fn client(number: i32) -> ClientName {
        format!("job.t-{number}").parse().unwrap()
    }

    fn partitions(count: i32) -> Partitions {
        Partitions((0..count).map(|number| (client(number), partition(number))).collect())
    }

    fn lead(turn: u64, all: &[(i32, i64)]) -> Option<KafkaPosition> {
        Some(offsets(all).leading(None, turn))
    }

    fn follower(turn: u64, lead: i32, (number, next): (i32, i64)) -> Option<KafkaPosition> {
        Some(offsets(&[(number, next)]).only(number).following(None, partition(lead), turn))
    }

    fn restored(clients: [Stored; 3]) -> Result<Vec<Option<i64>>, String> {
        let records = |((committed, published, diverged), number)| {
            SplitRecords::new(client(number), committed, published, diverged)
        };
        let positions = partitions(3).restore(&clients.into_iter().zip(0..).map(records).collect::<Vec<_>>());
        let positions = positions.map_err(|error| error.to_string())?.unwrap();
        assert!(positions.iter().flatten().all(KafkaPosition::is_alone));
        Ok(positions.iter().zip(0..).map(|(position, number)| position.as_ref()?.offset(number)).collect())
    }

    #[test]
    fn a_lost_coordinator_gets_the_newest_turn_of_each_partition() {
        // An operator has moved partition 2 back between the turns.
        let old = lead(1, &[(0, 5), (1, 6), (2, 70)]);
        let new = lead(2, &[(1, 8), (2, 9)]);
        let found = restored([(None, old, true), (None, new, true), (None, None, false)]);
        assert_eq!(found.unwrap(), [5, 8, 9].map(Some));
    }

    #[test]
    fn a_lost_commit_takes_back_only_the_partitions_that_it_advanced() {
        let kept = lead(1, &[(0, 5), (1, 6)]);
        let lost = lead(1, &[(0, 5), (1, 20)]);
        let healthy = || (Some(offsets(&[(2, 9)]).only(2)), Some(offsets(&[(2, 7)]).only(2)), false);
        let following = || (follower(1, 0, (1, 0)), None, false);
        assert_eq!(restored([(lost.clone(), kept, true), following(), healthy()]).unwrap(), [5, 6, 9].map(Some));
        assert_eq!(restored([(lost, None, true), following(), healthy()]).unwrap(), [None, None, Some(9)]);
    }

    #[test]
    fn output_after_a_lost_commit_is_a_gap() {
        let lost = lead(1, &[(0, 5), (1, 20)]).map(|lead| lead.alone(&partition(0), None));
        let diverged = || (lost.clone(), lead(1, &[(0, 5), (1, 6)]), true);
        let with = |next| {
            let later = lead(2, &[(1, next), (2, 3)]);
            restored([diverged(), (later.clone(), later, false), (follower(2, 1, (2, 0)), None, false)])
        };
        assert!(with(25).unwrap_err().contains("`seek --to t:1=6`"));
        assert_eq!(with(20).unwrap(), [5, 6, 3].map(Some), "the later turn has not advanced the partition");
    }

    #[test]
    fn a_restored_coordinator_has_lost_nothing_that_a_later_turn_supersedes() {
        let records = |number, committed, published: Option<KafkaPosition>| {
            let mut split = SplitRecords::new(client(number), committed, published.clone(), published.is_some());
            split.is_complete = published.is_some();
            split
        };
        let old = lead(1, &[(0, 10), (1, 10)]);
        let new = lead(2, &[(0, 30), (1, 30)]);
        let positions = partitions(2).restore(&[records(0, old, new), records(1, follower(1, 0, (1, 0)), None)]);
        let offsets =
            positions.unwrap().unwrap().into_iter().zip(0..).map(|(position, number)| position?.offset(number));
        assert_eq!(Vec::from_iter(offsets), [Some(30); 2]);
    }

    #[test]
    fn a_lost_turn_without_progress_does_not_hide_a_later_one() {
        let idle = (lead(1, &[(0, 0), (2, 0)]).map(|lead| lead.alone(&partition(0), None)), None, true);
        let busy = (lead(2, &[(1, 4), (2, 9)]), lead(2, &[(1, 4), (2, 5)]), true);
        assert_eq!(restored([idle, busy, (follower(2, 1, (2, 0)), None, false)]).unwrap(), [0, 4, 5].map(Some));
    }

    #[test]
    fn a_command_needs_a_lead_and_all_its_followers() {
        for position in [lead(1, &[(0, 5), (1, 6)]), follower(1, 1, (0, 5))] {
            assert!(partitions(1).resolve(&[(client(0), position)]).unwrap_err().to_string().contains("t [1]"));
        }
    }
}
