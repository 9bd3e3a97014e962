//! `GET /v1/audit` in a cluster: one page of the log of operator actions.
//!
//! A cluster's data is divided into partitions, and each has its own audit log with numbered records. This file reads a
//! page from each log, and has `audit_rows.rs` merge the pages into rows. An action that was sent to all partitions has
//! a record in each of them, and becomes one row.
//!
//! The response says where the next read continues, with one record number per partition, packed into one string. For a
//! forward read, that string is a *cursor*, and the read continues after those numbers. For a backward read, it is a
//! *page token*, and the read continues before them.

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

/// How many records are read from each partition beyond the page size. Partitions can record the same actions in
/// different orders, so an action's record may come later in one partition than in another.
const LOOKAHEAD: usize = 64;

pub(super) async fn page(
    frontend: &Frontend,
    routed: &RoutedRequest,
    from: &AuditFrom,
    visible: &NameSet,
    size: usize,
) -> Result<Response, Problem> {
    let query = AuditQuery { frontend, routed, visible, size };
    match from {
        AuditFrom::Oldest => query.read_forward(None).await,
        AuditFrom::After(cursor) => query.read_forward(Some(cursor)).await,
        AuditFrom::Newest => query.read_backward(None).await,
        AuditFrom::Before(token) => query.read_backward(Some(token)).await,
    }
}

struct AuditQuery<'a> {
    frontend: &'a Frontend,
    routed: &'a RoutedRequest,
    /// The names that the caller may read.
    visible: &'a NameSet,
    size: usize,
}

impl AuditQuery<'_> {
    /// Reads the records after the cursor, or from the oldest record if there is none.
    async fn read_forward(&self, after: Option<&str>) -> Result<Response, Problem> {
        let mut cursors = parse_cursors(self.frontend, after)?;
        let requests = self.frontend.partition_table().partitions().all().map(|partition| {
            let after = cursors.of(partition).map(str::to_owned);
            let from = after.clone().map_or(AuditFrom::Oldest, AuditFrom::After);
            (partition, self.partition_request(from, ("after", after)))
        });
        let direction = Direction::Forward { now: SystemClock::new().now().wall };
        let responses = request_all(self.frontend, requests).await;
        // `store` is for the response header by which the caller detects a replaced or rolled-back store.
        let store = merged_store_id(&responses);
        let mut feeds = match parse_all::<Feed<AuditItem>>(responses) {
            Ok(feeds) => feeds,
            Err(failure) => return Ok(failure),
        };
        let records = feeds.iter_mut().map(|(partition, feed)| (*partition, take(&mut feed.items))).collect();
        let page = audit_rows::merge_page(records, self.size, direction);
        // A gap means that records after the cursor were deleted before the caller read them.
        let has_gap = feeds.values().any(|feed| feed.gap);
        for (partition, feed) in feeds {
            let unread = page.unread.get(&partition.number());
            // `unread` is the number of the first record that this page omits. A read starts after its cursor, so the
            // cursor must be one less. If nothing was omitted, the partition's own cursor is correct.
            cursors.set(partition, unread.map_or(feed.cursor, |next| next.saturating_sub(1).to_string()));
        }
        let mut feed = Feed::new(page.rows, cursors.to_string(), has_gap);
        feed.visible = self.visible.visible_patterns("");
        merged_response(&feed, store)
    }

    /// Reads the records before the page token, or the newest records if there is none.
    async fn read_backward(&self, token: Option<&str>) -> Result<Response, Problem> {
        let mut tokens = PartitionPageTokens::parse(token, self.frontend.partition_table().partitions())
            .map_err(|error| Problem::new(Code::InvalidArgument, error.to_string()))?;
        let requests = tokens.iter().map(|(partition, token)| {
            let token = token.map(str::to_owned);
            let from = token.clone().map_or(AuditFrom::Newest, AuditFrom::Before);
            (partition, self.partition_request(from, ("pageToken", token)))
        });
        let responses = request_all(self.frontend, requests).await;
        let store = merged_store_id(&responses);
        let mut feeds = match parse_all::<Feed<AuditItem>>(responses) {
            Ok(feeds) => feeds,
            Err(failure) => return Ok(failure),
        };
        let records = feeds.iter_mut().map(|(partition, feed)| (*partition, take(&mut feed.items))).collect();
        let page = audit_rows::merge_page(records, self.size, Direction::Backward);
        // The response also has a cursor, with which the caller can switch to reading forward.
        let mut cursors = Cursors::default();
        for (partition, feed) in feeds {
            let unread = page.unread.get(&partition.number());
            cursors.set(partition, feed.cursor);
            // `unread` is the number of the newest record that this page omits. A read returns the records below its
            // token, so the token must be one more. If nothing was omitted, the partition's own token is correct.
            tokens.advance(partition, unread.map(|next| (next + 1).to_string()).or(feed.next_page_token));
        }
        let mut feed = Feed::new(page.rows, cursors.to_string(), /* gap */ false);
        feed.visible = self.visible.visible_patterns("");
        feed.next_page_token = tokens.token();
        merged_response(&feed, store)
    }

    /// Builds one partition's request. The partition may be local or remote, so the start position is needed in two
    /// forms: parsed (`from`), and as the name and value of a query parameter (`position_param`).
    fn partition_request(&self, from: AuditFrom, position_param: (&str, Option<String>)) -> RoutedRequest {
        let size = self.size + LOOKAHEAD;
        let path_and_query =
            with_query(self.routed.path_and_query(), &[position_param, ("pageSize", Some(size.to_string()))]);
        let request = Request::Audit { from, visible: self.visible.clone(), size: Some(size as u64) };
        self.routed.with_request(PartitionRequest::StateMachine(request), path_and_query, Bytes::new())
    }
}
