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
//! | `heads.rs` | Which process wins an epoch, and when a commit is decided, without a coordinator |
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
mod heads;
mod leftovers;
mod open;
mod progress;
mod responses;

pub use self::{
    barriers::Barriers,
    clients::{ClientToOpen, RUN_LABEL, clients_to_open, filter_sink_client, newest_known_id, unfinished_states},
    commit_steps::{Acked, CommitStep, UnfinishedCommits},
    direct::{Settlement, settlement},
    leftovers::{StagedDataAction, UnclaimedTxnAction, staged_data_action, unclaimed_txn_action},
    open::{
        ClientProgress, MAX_RECOVERY_ATTEMPTS, OwnedClient, PreparedTxnOrigin, RecoveryInput, RecoveryRules,
        RecoveryStep, SnapshotShare, TxnRef, check_restore, check_sink, plan, skippable_loss,
    },
    progress::Progress,
    responses::{
        KeepAliveResult, interpret_abort, interpret_ack, interpret_client_response, interpret_keep_alive,
        interpret_lookup, interpret_txn_response,
    },
};
pub(crate) use self::{
    heads::{Condition, HeadCommit, HeadValue, NO_STORE, Obstacle, are_disjoint, has_earlier_claim, heads_in},
    open::check_history,
};
