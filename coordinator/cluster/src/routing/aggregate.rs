//! Combines the responses of several partitions or coordinator nodes to the same request into one response.
//!
//! Two kinds of request need this: an operator's action on a participant, and the status overview that `ratify status`
//! and the dashboard show.

use std::collections::BTreeMap;

use ratified_protocol::{Oldest, OverviewResponse, ParticipantResponse, Point, Totals};

/// Merges the partitions' responses to an operator action on a participant. Returns `None` if there are no responses.
///
/// A *participant* is a system that applies the commits and aborts of transactions. It can have transactions in every
/// partition, so an action on it goes to all of them. For example, an operator can *retire* it, which stops the wait
/// for its acknowledgements.
///
/// In a dry run, each partition only returns a preview of the action's effect. The previews can differ: if an earlier
/// attempt was interrupted, some partitions have already retired the participant and report no change. The operator
/// must see that work remains, so the merge prefers a preview that reports a change.
pub fn merge_participant_responses(
    responses: impl IntoIterator<Item = ParticipantResponse>,
) -> Option<ParticipantResponse> {
    responses.into_iter().reduce(|mut merged, response| {
        merged.retired |= response.retired;
        merged.reason = merged.reason.or(response.reason);
        if let (Some(merged_preview), Some(preview)) = (&mut merged.dry_run, response.dry_run) {
            // Sum the affected transactions. Take the rest from a preview in which the participant's state changes.
            let affected = merged_preview.affected + preview.affected;
            if preview.changes() && !merged_preview.changes() {
                *merged_preview = preview;
            }
            merged_preview.affected = affected;
        }
        merged
    })
}

/// Merges the nodes' overviews into one for the whole cluster. Returns `None` if there are no responses.
///
/// Counts are summed, and of two ages the greater is kept. An overview also has a time series, `points`. Each node
/// samples it at its own moments, so the series are aligned at their newest points and not by timestamp.
pub fn merge_overviews(responses: impl IntoIterator<Item = OverviewResponse>) -> Option<OverviewResponse> {
    responses.into_iter().reduce(|mut merged, response| {
        merged.ready &= response.ready;
        for warning in response.warnings {
            // All nodes share one etcd, so each of them reports the same warnings about it.
            if !merged.warnings.contains(&warning) {
                merged.warnings.push(warning);
            }
        }
        merged.serving_for_ms = merged.serving_for_ms.max(response.serving_for_ms);
        merge_totals(&mut merged.totals, response.totals);
        merge_oldest(&mut merged.oldest, &response.oldest);
        merged.points = merge_series(merged.points, response.points);
        merged
    })
}

fn merge_totals(merged: &mut Totals, other: Totals) {
    merged.clients += other.clients;
    merged.tombstones += other.tombstones;
    add_counts(&mut merged.transactions, other.transactions);
    add_counts(&mut merged.outcomes, other.outcomes);
    merged.pending_acks += other.pending_acks;
    merged.queued += other.queued;
    merged.waiting += other.waiting;
}

fn add_counts<K: Ord>(merged: &mut BTreeMap<K, u64>, other: BTreeMap<K, u64>) {
    for (key, count) in other {
        *merged.entry(key).or_default() += count;
    }
}

fn merge_oldest(merged: &mut Oldest, other: &Oldest) {
    merged.open_ms = merged.open_ms.max(other.open_ms);
    merged.prepared_ms = merged.prepared_ms.max(other.prepared_ms);
    // An *ending* transaction is decided, but not yet acknowledged by all its participants.
    merged.ending_ms = merged.ending_ms.max(other.ending_ms);
}

fn merge_series(left: Vec<Point>, right: Vec<Point>) -> Vec<Point> {
    let (mut longer, shorter) = if left.len() < right.len() { (right, left) } else { (left, right) };
    for (merged, other) in longer.iter_mut().rev().zip(shorter.iter().rev()) {
        merge_point(merged, other);
    }
    longer
}

fn merge_point(merged: &mut Point, other: &Point) {
    merged.time = merged.time.max(other.time);
    merged.begun += other.begun;
    merged.committed += other.committed;
    merged.aborted += other.aborted;
    merged.open += other.open;
    merged.prepared += other.prepared;
    merged.ending += other.ending;
    merged.oldest_prepared_ms = merged.oldest_prepared_ms.max(other.oldest_prepared_ms);
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{OperatorActionKind, Preview, SubjectState, TxnState, WallTime};

    use super::*;

    /// Returns one partition's response to a dry run that retires a participant in the state `before`.
    ///
    /// The preview's description is the name of that state. It shows which preview a merge has
    /// kept.
    fn dry_run_response(before: SubjectState, affected: u64) -> ParticipantResponse {
        let mut response = ParticipantResponse::new("p".parse().unwrap(), before == SubjectState::Retired, None);
        let preview =
            Preview::new(OperatorActionKind::Retire, before, SubjectState::Retired, affected, format!("{before:?}"));
        response.dry_run = Some(Box::new(preview));
        response
    }

    #[test]
    fn dry_run_sums_counts_and_uses_the_preview_of_a_partition_that_would_change() {
        // One partition has already retired the participant, and the other has not. Each has 3 affected transactions.
        for order in [[SubjectState::Retired, SubjectState::Active], [SubjectState::Active, SubjectState::Retired]] {
            let merged = merge_participant_responses(order.map(|before| dry_run_response(before, 3))).unwrap();
            let preview = merged.dry_run.unwrap();
            // In either order, the merged preview reports a change, counts 3 + 3 transactions, and comes from the
            // partition in which the participant is still active.
            assert_eq!((preview.changes(), preview.affected, preview.description.as_str()), (true, 6, "Active"));
        }
        assert_eq!(merge_participant_responses([]), None);
    }

    /// Returns the overview of a node with one client and `open` OPEN transactions, of which the oldest is `oldest` ms
    /// old. `begun` is its time series, oldest first: the number of transactions begun at each point.
    fn overview(begun: &[u64], open: u64, oldest: u64) -> OverviewResponse {
        let mut response = OverviewResponse::new("1".to_owned(), 10_000);
        response.totals.clients = 1;
        response.totals.transactions.insert(TxnState::Open.into(), open);
        response.oldest.open_ms = oldest;
        let point = |(index, begun): (usize, &u64)| {
            let mut point = Point::default();
            point.time = WallTime::from_unix_millis(index as u64);
            point.begun = *begun;
            point
        };
        response.points = begun.iter().enumerate().map(point).collect();
        response
    }

    #[test]
    fn overviews_sum_totals_keep_the_maximum_age_and_align_the_newest_points() {
        let mut not_ready = overview(&[5], 2, 70);
        not_ready.ready = false;
        not_ready.warnings = vec!["its disk".to_owned()];
        // Merge it with a node that has three points and an idle node that has none.
        let merged = merge_overviews([overview(&[1, 2, 3], 4, 30), not_ready, overview(&[], 0, 0)]).unwrap();
        // One node is not ready and has a warning, each node has one client, and the oldest transaction is 70 ms old.
        assert_eq!(
            (merged.ready, merged.warnings.len(), merged.totals.clients, merged.oldest.open_ms),
            (false, 1, 3, 70)
        );
        // The open transactions add up: 4 + 2 + 0.
        assert_eq!(merged.totals.transactions.into_values().collect::<Vec<_>>(), [6]);
        // The only point of `not_ready` is its newest, so its 5 is added to the last point of `[1, 2, 3]`.
        assert_eq!(merged.points.iter().map(|point| point.begun).collect::<Vec<_>>(), [1, 2, 8]);
        assert_eq!(merge_overviews([]), None);
    }
}
