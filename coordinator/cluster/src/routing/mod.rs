//! Routes a request to the owners of its partitions, and merges their responses.
//!
//! Any coordinator in the cluster accepts any request. It serves the request or forwards it to the owner, and a
//! forwarded request is never forwarded again (`forwarding.rs`). A request that spans partitions goes to each of them:
//!
//! | Request | How the responses are merged | File |
//! |---|---|---|
//! | A batch over many clients | In the order of its operations | `split_batch.rs` |
//! | Lists of clients, participants or transactions | By name | `list_by_name.rs` |
//! | Stuck transactions, events, the audit log | By age or time | `list_by_rank.rs` |
//! | Polls for decisions or events | With one cursor per partition | `cursors.rs` |
//! | The overview, operator actions on a participant | Added up | `aggregate.rs` |

mod aggregate;
mod cursors;
mod forwarding;
mod list_by_name;
mod list_by_rank;
mod split_batch;

pub use self::{
    aggregate::{merge_overviews, merge_participant_responses},
    cursors::{Cursors, CursorsError},
    forwarding::{
        ForwardFailure, Owner, PartitionLocation, RequestRouter, RoutingError, RoutingStep, forwarding_target,
        target_partition,
    },
    list_by_name::{ListPosition, Listed, PageTokenError, merge_by_name, page_size},
    list_by_rank::{PageAllocation, Paged, PartitionPageTokens, Ranked, allocate_page, merge_by_rank},
    split_batch::SplitBatch,
};
