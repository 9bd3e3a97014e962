//! The rules of the commit protocol, as pure functions and state machines without I/O.
//!
//! The rest of `commit/` sends the requests and calls the sink. The simulations run these same rules against models.
//! There are two kinds of caller. An *engine*, such as Flink, takes the checkpoints and has several workers. A *job*
//! takes its own checkpoints, and stores its source position in each commit.
//!
//! | File | Rule |
//! |---|---|
//! | `clients.rs` | Which clients a worker opens |
//! | `open.rs` | Whether `open` may continue, and which unfinished transactions it commits or aborts |
//! | `history.rs` | Whether a restored checkpoint belongs to the sink's committed history |
//! | `leftovers.rs` | What happens to staged data and prepared transactions that recovery did not finish |
//! | `barriers.rs` | Which prepared transactions an engine's completed checkpoint commits |
//! | `commit_steps.rs` | The steps of one commit, and the order of several |
//! | `direct.rs` | What follows when the destination's own commit was the decision |
//! | `progress.rs` | Where a job resumes its source |
//! | `responses.rs` | Which errors of the coordinator are expected, and which stop the caller |

mod barriers;
mod clients;
mod commit_steps;
mod direct;
mod history;
mod leftovers;
mod open;
mod progress;
mod responses;

pub(crate) use self::history::check_history;
pub use self::{
    barriers::Barriers,
    clients::{RUN_LABEL, ToRaise, newest_of, of_sink, to_raise, unfinished_of},
    commit_steps::{Acked, Course, Endings},
    direct::{Settlement, settlement},
    leftovers::{Staged, Unclaimed, staged, unclaimed},
    open::{
        Command, Findings, Found, Key, Labelled, MAX_LOOKS, OwnedClient, Rules, Share, check_restore, check_sink,
        given_up, plan,
    },
    progress::Progress,
    responses::{KeptAlive, of_abort, of_ack, of_client, of_keep_alive, of_look_up, of_txn},
};
