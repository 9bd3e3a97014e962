//! Routes a request to the owners of its partitions, and merges their responses.
//!
//! Any node accepts any request. It serves the request or forwards it to the owner, and a forwarded request is never
//! forwarded again (`forwarding.rs`). A request that spans partitions goes to each of them:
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
    aggregate::{acted, overview},
    cursors::{Cursors, CursorsError, MAX_DECISIONS},
    forwarding::{Heard, Owner, Place, Refusal, Step, Way, named, whom},
    list_by_name::{Listed, Mark, MarkError, merge, page_size},
    list_by_rank::{Fitted, Paged, Places, Ranked, fit, ranked},
    split_batch::Parts,
};
