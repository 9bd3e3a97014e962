//! `GET /v1/audit` across partitions.

use std::mem::take;

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::routing::{Cursors, PartitionPageTokens};
use ratified_core::{AuditFrom, Request};
use ratified_protocol::{AuditItem, Code, Feed, NameSet, Problem};

use super::{
    audit_rows,
    audit_rows::Direction,
    fan_out::{merged_response, merged_store_id, parse_all, request_all, with_query},
    feeds::parse_cursors,
    routed_request::RoutedRequest,
};
use crate::{
    clock::{Clock as _, SystemClock},
    http::{frontend::Frontend, handlers::submit::PartitionRequest},
};

/// Extra records read from each partition, to find the copies of actions that were recorded in a different order.
const LOOKAHEAD: usize = 64;

/// One page of operator actions.
pub(super) async fn page(
    frontend: &Frontend,
    call: &RoutedRequest,
    (from, visible): (&AuditFrom, &NameSet),
    size: usize,
) -> Result<Response, Problem> {
    let query = Query { frontend, call, visible, size };
    match from {
        AuditFrom::Oldest => query.forward(None).await,
        AuditFrom::After(cursor) => query.forward(Some(cursor)).await,
        AuditFrom::Newest => query.backward(None).await,
        AuditFrom::Before(token) => query.backward(Some(token)).await,
    }
}

struct Query<'a> {
    frontend: &'a Frontend,
    call: &'a RoutedRequest,
    visible: &'a NameSet,
    size: usize,
}

impl Query<'_> {
    async fn forward(&self, after: Option<&str>) -> Result<Response, Problem> {
        let mut cursors = parse_cursors(self.frontend, after)?;
        let calls = self.frontend.partition_table().partitions().all().map(|partition| {
            let after = cursors.of(partition).map(str::to_owned);
            (partition, self.part(after.clone().map_or(AuditFrom::Oldest, AuditFrom::After), ("after", after)))
        });
        let direction = Direction::Forward { now: SystemClock::new().now().wall };
        let answers = request_all(self.frontend, calls).await;
        let store = merged_store_id(&answers);
        let mut feeds = match parse_all::<Feed<AuditItem>>(answers) {
            Ok(feeds) => feeds,
            Err(error) => return Ok(error),
        };
        let records = feeds.iter_mut().map(|(partition, feed)| (*partition, take(&mut feed.items))).collect();
        let page = audit_rows::merge_page(records, self.size, direction);
        let gap = feeds.values().any(|feed| feed.gap);
        for (partition, feed) in feeds {
            let unread = page.unread.get(&partition.number());
            cursors.set(partition, unread.map_or(feed.cursor, |next| next.saturating_sub(1).to_string()));
        }
        let mut feed = Feed::new(page.rows, cursors.to_string(), gap);
        feed.visible = self.visible.visible_patterns("");
        merged_response(&feed, store)
    }

    async fn backward(&self, token: Option<&str>) -> Result<Response, Problem> {
        let mut places = PartitionPageTokens::parse(token, self.frontend.partition_table().partitions())
            .map_err(|error| Problem::new(Code::InvalidArgument, error.to_string()))?;
        let calls = places.iter().map(|(partition, place)| {
            let place = place.map(str::to_owned);
            (partition, self.part(place.clone().map_or(AuditFrom::Newest, AuditFrom::Before), ("pageToken", place)))
        });
        let answers = request_all(self.frontend, calls).await;
        let store = merged_store_id(&answers);
        let mut feeds = match parse_all::<Feed<AuditItem>>(answers) {
            Ok(feeds) => feeds,
            Err(error) => return Ok(error),
        };
        let records = feeds.iter_mut().map(|(partition, feed)| (*partition, take(&mut feed.items))).collect();
        let page = audit_rows::merge_page(records, self.size, Direction::Backward);
        let mut cursors = Cursors::default();
        for (partition, feed) in feeds {
            let unread = page.unread.get(&partition.number());
            cursors.set(partition, feed.cursor);
            places.advance(partition, unread.map(|next| (next + 1).to_string()).or(feed.next_page_token));
        }
        let mut feed = Feed::new(page.rows, cursors.to_string(), false);
        (feed.visible, feed.next_page_token) = (self.visible.visible_patterns(""), places.token());
        merged_response(&feed, store)
    }

    /// The request for one partition's records.
    fn part(&self, from: AuditFrom, position: (&str, Option<String>)) -> RoutedRequest {
        let size = self.size + LOOKAHEAD;
        let target = with_query(self.call.path_and_query(), &[position, ("pageSize", Some(size.to_string()))]);
        let request = Request::Audit { from, visible: self.visible.clone(), size: Some(size as u64) };
        self.call.with_request(PartitionRequest::StateMachine(request), target, Bytes::new())
    }
}
