//! One table of cases for `PostgresSink`, `SqlSink` and the guide's SQLite sink, each with and without a disk.
//!
//! `guide.rs` follows `docs/guides/jobs.md`, and `runbook.rs` the runbook. Stops that concern only a source or a
//! coordinator are tested with those. A case names each difference between the sinks that their pages state.

mod guide;
mod runbook;
mod site;

use self::site::{Handler, OneTrait, Site, Table, Target};

macro_rules! cases {
    ($($module:ident::$case:ident),+ $(,)?) => {
        /// Starting a server is slow, so all cases share one. Every failed case is reported.
        async fn run_all<T: Target>(has_disk: bool) {
            let server = T::start();
            let mut failed = Vec::new();
            $(
                println!("case {}", stringify!($case));
                let case = Box::pin($module::$case(Site::<T>::new(server.clone(), has_disk)));
                if futures_util::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(case)).await.is_err() {
                    failed.push(stringify!($case));
                }
            )+
            assert_eq!(failed, [""; 0]);
        }
    };
}

cases!(
    guide::a_restart_resumes_and_a_checkpoint_has_its_size,
    guide::unreadable_and_rejected_inputs_are_letters,
    guide::a_rejected_output_drops_its_siblings,
    guide::a_stateful_step_and_a_timer_lose_only_the_rejected_output,
    guide::a_child_before_its_parent,
    guide::a_broken_trigger_stops_the_job,
    guide::a_missing_partition_stops_the_job,
    guide::a_new_required_column_stops_the_job,
    guide::the_budget_stops_the_job_until_skip,
    guide::several_sinks_commit_together,
    guide::a_failed_job_stops_the_others,
    guide::a_stream_is_prompt_and_outlives_an_outage,
    runbook::skip_passes_one_bad_input,
    runbook::redrive_delivers_each_letter_once,
    runbook::redrive_holds_back_the_letters_of_another_job,
    runbook::replay_reload_and_reset,
    runbook::a_replaced_file_needs_seek_to_next,
    runbook::a_restored_database,
    runbook::a_recreated_table,
    runbook::another_table,
    runbook::lost_state,
    runbook::a_renamed_job,
    runbook::a_required_position,
    runbook::a_second_copy,
);

macro_rules! sinks {
    ($($name:ident: $target:ty),+) => {
        $(mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn with_a_disk() {
                run_all::<$target>(true).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn without_a_disk() {
                run_all::<$target>(false).await;
            }
        })+
    };
}

sinks!(postgres_sink: Table, on_postgresql: Handler<crate::drivers::Postgres>,
    on_mariadb: Handler<crate::drivers::MySql>, one_trait: OneTrait);

#[cfg(feature = "_driver-tests")]
async fn on_driver<DB: crate::drivers::Db>() {
    run_all::<Handler<DB>>(false).await;
}

#[cfg(feature = "_driver-tests")]
driver_tests!(on_driver: slow_with_sqlx08_on_postgresql Postgres08, slow_with_sqlx08_on_mariadb MySql08,
    slow_with_deadpool Deadpool,
    slow_with_diesel Diesel, slow_with_tokio_postgres Tokio);
