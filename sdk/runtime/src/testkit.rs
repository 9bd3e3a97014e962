//! Contract tests for sink authors. Each function checks one behaviour that the runtime relies on.
//!
//! To test a job or an engine integration instead, write to a [`MemorySink`].
//!
//! Implement [`SinkHarness`] and [`KillHarness`] for your sink, and call [`run_every_mode`] in a test of its own:
//!
//! ```no_run
//! # async fn check<H: ratified::testkit::KillHarness>(harness: H) {
//! ratified::testkit::run_every_mode(&harness).await.assert();
//! # }
//! ```
//!
//! | Mode | Finds |
//! |---|---|
//! | [`run_all`] | Wrong results of calls that run to their end |
//! | [`run_optional_methods`] | Wrong results of the methods that isolate rejected records |
//! | [`run_cancellations`] | Calls that cannot be finished after they are dropped at an await point |
//! | [`run_kills`] | State kept in memory, and commits that are not atomic |
//! | [`run_direct`], [`run_direct_kills`] | A direct commit that is not atomic, or whose outcome is presumed or not final |
//!
//! The first four modes stage records, so a [`Direct`](crate::direct::Direct) sink needs a spool for them.
//!
//! A sink that wraps another also runs [`wrapper_keeps_optional_methods`].
//!
//! Checks need a tokio runtime with timers, preferably multi-threaded. They return a [`Failure`] and panic only in
//! [`Report::assert`]. The storage must stay healthy: any unexpected sink error fails the check. Only concurrent
//! commits and the recovery from an interruption may return [`SinkError::Retry`](crate::SinkError).

// Each check runs in a `Scene`: a fresh destination, with assertions (`scene.rs`). Cancellations and kills run a
// *trial*, the calls up to the one that is interrupted (`trial.rs`), and then recover (`recovery.rs`). A client's
// *owner* is the process with its newest epoch.
mod abort;
mod cancel;
mod claims;
mod commit;
mod direct;
mod harness;
mod kill;
mod listing;
pub(crate) mod memory;
mod optional;
pub(crate) mod probe;
mod recovery;
pub(crate) mod report;
mod scene;
mod stage;
#[cfg(test)]
mod tests;
mod trial;
mod wrapper;

pub(crate) use self::report::Verdict;
pub use self::{
    abort::{
        abort_leaves_committed_data, abort_leaves_other_transactions, abort_of_nothing_succeeds,
        abort_removes_staged_data, abort_twice_succeeds, abort_without_a_handle_removes_staged_data,
        open_data_of_a_crash_is_removed,
    },
    cancel::{
        cancelled_abort_can_be_completed, cancelled_commit_can_be_repeated, cancelled_commit_publishes_once,
        cancelled_direct_commit_is_settled, cancelled_staging_publishes_nothing,
    },
    claims::claims_are_shared_and_apart_from_the_output,
    commit::{
        an_older_commit_is_still_already, commit_after_a_crash_makes_the_records_visible,
        commit_after_abort_is_rejected, commit_from_another_instance_makes_the_records_visible,
        commit_makes_exactly_its_records_visible, commit_twice_is_already, commits_at_once_apply_once,
        commits_keep_their_order, handle_survives_its_encoding,
    },
    direct::{
        another_destination_presumes_no_abort, decide_publishes_once, dropped_writer_is_settled_as_aborted,
        frozen_owner_cannot_commit_after_an_abort, invalid_record_is_rejected_before_decide,
        lost_response_is_settled_as_committed, open_transaction_blocks_no_check,
    },
    harness::{HarnessError, KillHarness, Medium, SinkHarness},
    kill::{
        a_new_process_keeps_earlier_output, killed_abort_can_be_completed, killed_commit_publishes_once,
        killed_direct_commit_is_settled, killed_staging_publishes_nothing, prepared_data_survives_a_kill,
        proof_of_a_commit_survives_a_kill, undecided_data_is_removed_after_a_kill,
    },
    listing::{
        fence_leaves_prepared_data, list_staged_names_staged_data_only, list_staged_tells_clients_apart,
        list_visible_names_what_was_committed, one_id_of_two_clients_is_two_transactions,
    },
    memory::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
    optional::{
        check_record_stages_nothing, try_write_stages_all_or_nothing, undo_write_removes_the_last_batch,
        write_borrowed_leaves_its_records,
    },
    report::{Failure, Report},
    stage::{
        empty_transaction_commits, large_transaction_is_whole, staged_data_is_invisible,
        two_transactions_are_independent, write_error_surfaces_at_pre_commit, writers_at_once_are_independent,
    },
    wrapper::wrapper_keeps_optional_methods,
};

/// Runs [`run_kills`], [`run_cancellations`], [`run_optional_methods`] and [`run_all`], in this order. If the sink has
/// a [direct writer](crate::TwoPhaseSink::direct_writer), the report ends with [`run_direct_kills`] and [`run_direct`].
///
/// It calls `fresh` for every interruption, so expect seconds for a local sink and longer for a server. The `killed_*`
/// checks try the first 100 writing system calls of a sink call, and sample later ones. They do not interrupt a single
/// system call.
///
/// Print the report to see which checks were skipped:
///
/// | Check | Skipped when |
/// |---|---|
/// | `cancelled_*` | The calls never await. The kills cover blocking code |
/// | `killed_*` | The system does not allow `ptrace`, or the calls make no writing system call |
/// | `write_error_surfaces_at_pre_commit` | The harness has no `break_medium` |
/// | `try_write_stages_all_or_nothing` | The harness has no `invalid_record`, or the sink has no `try_write` |
/// | Checks of `list_visible`, `write_borrowed` and `undo_write` | The sink does not implement the method |
///
/// A failure names the check, the interruption and the result:
///
/// ```text
/// failed killed_commit_publishes_once: the first commit was killed before its write 3 (openat that creates or
/// truncates);
/// after recovery, [3, 4, 10001, 10002, 3, 4, 10001, 10002] are visible, expected [3, 4, 10001, 10002]
/// ```
///
/// Each check is also a public function, so you can repeat one while you fix the sink.
pub async fn run_every_mode<H: KillHarness>(harness: &H) -> Report {
    // Kills come first, because each child repeats the code before its check.
    let mut report = run_kills(harness).await;
    let mut direct = run_direct_kills(harness).await;
    report.extend(run_cancellations(harness).await);
    report.extend(run_optional_methods(harness).await);
    report.extend(run_all(harness).await);
    if matches!(direct::has_direct_writer(harness, "run_every_mode").await, Ok(true) | Err(_)) {
        direct.extend(run_direct(harness).await);
        report.extend(direct);
    }
    report
}

macro_rules! mode {
    ($(#[$doc:meta])* $run:ident, $harness:ident, $names:ident: $($check:ident),* $(,)? $(; then $finish:path)?) => {
        #[doc = concat!("The names of the checks of [`", stringify!($run), "`], in the order in which they run.")]
        pub const $names: &[&str] = &[$(stringify!($check)),*];

        $(#[$doc])*
        pub async fn $run<H: $harness>(harness: &H) -> Report {
            let mut report = Report::default();
            $(report.note(stringify!($check), Box::pin($check(harness)).await);)*
            $($finish(harness, &mut report).await;)?
            report
        }
    };
}

mode![
    /// Runs the sink in child processes, kills them with SIGKILL, and recovers in this process.
    ///
    /// A child is the current test, run again: see [`KillHarness`]. Await this function directly in the test function,
    /// not in a spawned task.
    ///
    /// The `killed_` checks kill a child before each system call that changes a file or sends data, so they also
    /// interrupt blocking code. They need `ptrace` on Linux 5.3 or later, on x86-64 or AArch64, and are skipped
    /// elsewhere. They do not see writes through a memory map or by a subprocess. No check detects a missing `fsync`.
    run_kills, KillHarness, KILL_CHECKS:
    prepared_data_survives_a_kill,
    proof_of_a_commit_survives_a_kill,
    undecided_data_is_removed_after_a_kill,
    a_new_process_keeps_earlier_output,
    killed_staging_publishes_nothing,
    killed_commit_publishes_once,
    killed_abort_can_be_completed,
];

mode![
    /// Drops `begin`, `write`, `pre_commit`, `commit` and `abort` at each await point, and recovers as a restarted job
    /// does. Each await point gets a fresh location. A check is skipped if its calls never await.
    run_cancellations, SinkHarness, CANCELLATION_CHECKS:
    cancelled_staging_publishes_nothing,
    cancelled_commit_publishes_once,
    cancelled_commit_can_be_repeated,
    cancelled_abort_can_be_completed,
];

mode![
    /// Checks `write_borrowed`, `check_record`, `try_write`, `undo_write` and `claims`.
    run_optional_methods, SinkHarness, OPTIONAL_METHOD_CHECKS:
    write_borrowed_leaves_its_records,
    check_record_stages_nothing,
    try_write_stages_all_or_nothing,
    undo_write_removes_the_last_batch,
    claims_are_shared_and_apart_from_the_output,
];

mode![
    /// Runs the checks that interrupt no call and start no process, each at a fresh location. They cannot detect state
    /// kept in memory or a commit that is not atomic; [`run_every_mode`] can.
    run_all, SinkHarness, BEHAVIOURS:
    staged_data_is_invisible,
    commit_makes_exactly_its_records_visible,
    empty_transaction_commits,
    large_transaction_is_whole,
    handle_survives_its_encoding,
    commit_twice_is_already,
    an_older_commit_is_still_already,
    commit_from_another_instance_makes_the_records_visible,
    commit_after_a_crash_makes_the_records_visible,
    commits_at_once_apply_once,
    commits_keep_their_order,
    commit_after_abort_is_rejected,
    abort_removes_staged_data,
    abort_twice_succeeds,
    abort_without_a_handle_removes_staged_data,
    abort_of_nothing_succeeds,
    abort_leaves_committed_data,
    abort_leaves_other_transactions,
    open_data_of_a_crash_is_removed,
    two_transactions_are_independent,
    writers_at_once_are_independent,
    one_id_of_two_clients_is_two_transactions,
    list_staged_names_staged_data_only,
    list_staged_tells_clients_apart,
    list_visible_names_what_was_committed,
    fence_leaves_prepared_data,
    write_error_surfaces_at_pre_commit,
];

mode![
    /// Checks the [direct writer](crate::TwoPhaseSink::direct_writer), `decide` and `settle` in this process, also with
    /// cancelled calls. Every check is skipped if the sink has no direct writer.
    run_direct, SinkHarness, DIRECT_CHECKS:
    decide_publishes_once,
    lost_response_is_settled_as_committed,
    dropped_writer_is_settled_as_aborted,
    frozen_owner_cannot_commit_after_an_abort,
    open_transaction_blocks_no_check,
    another_destination_presumes_no_abort,
    invalid_record_is_rejected_before_decide,
    cancelled_direct_commit_is_settled;
    then direct::note_unchecked_recreation
];

mode![
    /// Like [`run_kills`], for the [direct writer](crate::TwoPhaseSink::direct_writer).
    run_direct_kills, KillHarness, DIRECT_KILL_CHECKS:
    killed_direct_commit_is_settled,
];
