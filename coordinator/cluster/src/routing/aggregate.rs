//! One answer out of what several partitions, or nodes, say of the same thing.

use std::collections::BTreeMap;

use ratified_protocol::{Oldest, OverviewAnswer, ParticipantAnswer, Point, Totals};

/// What all partitions say to an act upon a participant; nothing if there is none.
///
/// One that was broken off half-way is judged by the partitions that it has not reached.
pub fn merge_participant_responses(answers: impl IntoIterator<Item = ParticipantAnswer>) -> Option<ParticipantAnswer> {
    answers.into_iter().reduce(|mut all, one| {
        all.retired |= one.retired;
        all.reason = all.reason.or(one.reason);
        if let (Some(all), Some(one)) = (&mut all.dry_run, one.dry_run) {
            let affected = all.affected + one.affected;
            if one.changes() && !all.changes() {
                *all = one;
            }
            all.affected = affected;
        }
        all
    })
}

/// How all nodes are together; nothing if none has answered.
///
/// Each ends its points at moments of its own: their newest ones are taken for the same, and those before.
pub fn merge_overviews(answers: impl IntoIterator<Item = OverviewAnswer>) -> Option<OverviewAnswer> {
    answers.into_iter().reduce(|mut all, one| {
        all.ready &= one.ready;
        for warning in one.warnings {
            // Every coordinator reports the problems of the etcd that they share.
            if !all.warnings.contains(&warning) {
                all.warnings.push(warning);
            }
        }
        all.serving_for_ms = all.serving_for_ms.max(one.serving_for_ms);
        add_totals(&mut all.totals, one.totals);
        add_oldest(&mut all.oldest, &one.oldest);
        let (mut points, mut fewer) = (all.points, one.points);
        if points.len() < fewer.len() {
            std::mem::swap(&mut points, &mut fewer);
        }
        points.iter_mut().rev().zip(fewer.iter().rev()).for_each(|(point, more)| add_point(point, more));
        all.points = points;
        all
    })
}

fn add_totals(all: &mut Totals, one: Totals) {
    fn add<K: Ord>(all: &mut BTreeMap<K, u64>, one: BTreeMap<K, u64>) {
        one.into_iter().for_each(|(key, count)| *all.entry(key).or_default() += count);
    }
    all.clients += one.clients;
    all.tombstones += one.tombstones;
    add(&mut all.transactions, one.transactions);
    add(&mut all.outcomes, one.outcomes);
    all.pending_acks += one.pending_acks;
    all.queued += one.queued;
    all.waiting += one.waiting;
}

fn add_oldest(all: &mut Oldest, one: &Oldest) {
    all.open_ms = all.open_ms.max(one.open_ms);
    all.prepared_ms = all.prepared_ms.max(one.prepared_ms);
    all.ending_ms = all.ending_ms.max(one.ending_ms);
}

fn add_point(all: &mut Point, one: &Point) {
    all.time = all.time.max(one.time);
    all.begun += one.begun;
    all.committed += one.committed;
    all.aborted += one.aborted;
    all.open += one.open;
    all.prepared += one.prepared;
    all.ending += one.ending;
    all.oldest_prepared_ms = all.oldest_prepared_ms.max(one.oldest_prepared_ms);
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{OperatorActionKind, Preview, SubjectState, TxnState, WallTime};

    use super::*;

    fn tried(before: SubjectState, affected: u64) -> ParticipantAnswer {
        let mut answer = ParticipantAnswer::new("p".parse().unwrap(), before == SubjectState::Retired, None);
        let preview =
            Preview::new(OperatorActionKind::Retire, before, SubjectState::Retired, affected, format!("{before:?}"));
        answer.dry_run = Some(Box::new(preview));
        answer
    }

    #[test]
    fn what_an_act_would_do_is_added_up_and_judged_where_it_changes_something() {
        for order in [[SubjectState::Retired, SubjectState::Active], [SubjectState::Active, SubjectState::Retired]] {
            let told = merge_participant_responses(order.map(|before| tried(before, 3))).unwrap();
            let preview = told.dry_run.unwrap();
            assert_eq!((preview.changes(), preview.affected, preview.means.as_str()), (true, 6, "Active"));
        }
        assert_eq!(merge_participant_responses([]), None);
    }

    fn node(begun: &[u64], open: u64, oldest: u64) -> OverviewAnswer {
        let mut answer = OverviewAnswer::new("1".to_owned(), 10_000);
        answer.totals.clients = 1;
        answer.totals.transactions.insert(TxnState::Open.into(), open);
        answer.oldest.open_ms = oldest;
        let point = |(at, begun): (usize, &u64)| {
            let mut point = Point::default();
            (point.time, point.begun) = (WallTime::from_unix_millis(at as u64), *begun);
            point
        };
        answer.points = begun.iter().enumerate().map(point).collect();
        answer
    }

    #[test]
    fn totals_are_added_the_oldest_is_the_oldest_of_all_and_points_end_together() {
        let mut lame = node(&[5], 2, 70);
        (lame.ready, lame.warnings) = (false, vec!["its disk".to_owned()]);
        let all = merge_overviews([node(&[1, 2, 3], 4, 30), lame, node(&[], 0, 0)]).unwrap();
        assert_eq!((all.ready, all.warnings.len(), all.totals.clients, all.oldest.open_ms), (false, 1, 3, 70));
        assert_eq!(all.totals.transactions.into_values().collect::<Vec<_>>(), [6]);
        assert_eq!(all.points.iter().map(|point| point.begun).collect::<Vec<_>>(), [1, 2, 8]);
        assert_eq!(merge_overviews([]), None);
    }
}
