//! The behaviour that both table formats must have. Each format's test binary includes this module and calls
//! [`tests!`].

pub(crate) mod continuity;
pub(crate) mod contract;
pub(crate) mod copies;
pub(crate) mod data;
pub(crate) mod drivers;
pub(crate) mod failures;
pub(crate) mod unknown_fields;
pub(crate) mod values;

use std::{
    fmt::Debug,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use ratified_lake::{LakeHandle, LakeSink, format::TableFormat};
use ratified_runtime::{
    Committed, Epoch, ErrorScope, SinkCommitter as _, SinkError, SinkWriter as _, TwoPhaseSink, TxnContext, TxnId,
};
use ratified_servers::table_tool::TableTool;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A format's servers.
pub(crate) trait Fixture: Send + Sync + 'static {
    type Format: TableFormat;
    const NAME: &str;

    fn start(s3: bool) -> Self;
    fn table(&self, name: &str) -> Self::Format;
    fn tool_config(&self, name: &str) -> Value;
}

/// Scenarios are grouped, because each test starts Python and possibly SeaweedFS.
macro_rules! tests {
    ($fixture:ty) => {
        $crate::suite::tests!($fixture, false, passes_the_testkit: contract::testkit);
        $crate::suite::tests!($fixture, false, commits_with_unknown_outcomes_apply_once:
            failures::lost_response, failures::late_request, failures::racing_committers,
            failures::maintenance_during_an_outage, failures::sleeping_committer, failures::pruned_receipts,
            failures::separate_location, continuity::cleaned_directory);
        $crate::suite::tests!($fixture, false, damage_is_reported:
            failures::missing_staged_file, failures::rollback, failures::lost_history, failures::recreated_table,
            failures::outside_prefix, failures::schema_changes, failures::changed_partitioning,
            continuity::records, continuity::restored_table, continuity::restored_dead_letters,
            continuity::recreated_table, continuity::another_table);
        $crate::suite::tests!($fixture, false, readers_see_the_values_that_were_written:
            data::types_and_statistics, data::batches_by_name, data::file_sizes, data::invalid_settings,
            values::declared_types, values::undeclared_units, values::characters, values::bytes);
        $crate::suite::tests!($fixture, false, unknown_fields_follow_the_policy:
            unknown_fields::stop_reject_or_ignore, unknown_fields::columns_are_added_within_a_transaction,
            unknown_fields::structs_and_batches_keep_their_types, unknown_fields::workers_race_to_add_columns,
            unknown_fields::an_open_transaction_follows_an_added_column,
            unknown_fields::a_rejected_record_adds_no_column);
        $crate::suite::tests!($fixture, false, memory_is_bounded: data::large_partitions, data::many_partitions);
        $crate::suite::tests!($fixture, false, works_under_every_driver:
            drivers::composite_job_with_dead_letters, drivers::rescaled_engine, drivers::copy_with_another_record_type);
        mod s3_suite {
            use super::*;
            $crate::suite::tests!($fixture, true, s3_commits_apply_once:
                contract::storage_checks, failures::late_request, failures::racing_committers,
                failures::maintenance_during_an_outage, values::unusual_partitions, continuity::records,
                failures::separate_location, unknown_fields::workers_race_to_add_columns);
        }
    };
    ($fixture:ty, $s3:expr, $name:ident: $($module:ident::$scenario:ident),+) => {
        #[tokio::test]
        async fn $name() {
            let lake = $crate::suite::Lake::<$fixture>::start($s3);
            $(
                eprintln!("scenario {}", stringify!($scenario));
                lake.next_table();
                Box::pin($crate::suite::$module::$scenario(&lake)).await;
            )+
        }
    };
}
pub(crate) use tests;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) id: u64,
    pub(crate) label: Option<String>,
}

pub(crate) fn row(id: u64) -> Row {
    Row { id, label: Some(format!("l{}", id % 2)) }
}

pub(crate) type Staged = (TxnContext, LakeHandle);

/// The current table of a fixture. Each sink that it creates stands for a separate process.
pub(crate) struct Lake<X> {
    pub(crate) fixture: X,
    pub(crate) tool: TableTool,
    tables: AtomicU64,
}

impl<X: Fixture> Lake<X> {
    pub(crate) fn start(s3: bool) -> Self {
        let fixture = X::start(s3);
        Self { tool: TableTool::start(X::NAME, fixture.tool_config("t0")), fixture, tables: AtomicU64::new(0) }
    }

    pub(crate) fn next_table(&self) {
        self.tables.fetch_add(1, Ordering::Relaxed);
        self.tool.call("open", json!([self.fixture.tool_config(&self.name())]));
    }

    pub(crate) fn name(&self) -> String {
        format!("t{}", self.tables.load(Ordering::Relaxed))
    }

    pub(crate) fn table(&self) -> X::Format {
        self.fixture.table(&self.name())
    }

    pub(crate) fn sink(&self) -> LakeSink<X::Format, Row> {
        LakeSink::records(self.table()).create_table()
    }

    pub(crate) fn run(&self, method: &str) -> Value {
        self.tool.call(method, json!([]))
    }

    pub(crate) fn foreign_append(&self, id: u64) {
        self.tool.call("append", json!([[row(id)]]));
    }

    pub(crate) fn ids_in_order(&self) -> Vec<u64> {
        serde_json::from_value(self.tool.call("column", json!(["id"]))).unwrap()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        let mut ids = self.ids_in_order();
        ids.sort_unstable();
        ids
    }

    pub(crate) async fn stage(&self, id: u64) -> Staged {
        stage(&self.sink(), vec![row(id)]).await.unwrap()
    }

    pub(crate) async fn commit(&self, staged: &Staged) -> Result<Committed, SinkError> {
        commit(&self.sink(), staged).await
    }

    pub(crate) async fn append(&self, id: u64) -> Staged {
        append(&self.sink(), vec![row(id)]).await
    }

    pub(crate) async fn directory(&self) -> PathBuf {
        self.table().load().await.unwrap().unwrap().storage().url().to_file_path().unwrap()
    }

    /// The local table's files whose paths contain `part`.
    pub(crate) async fn files(&self, part: &str) -> Vec<PathBuf> {
        let mut unvisited = vec![self.directory().await];
        let mut found = Vec::new();
        while let Some(path) = unvisited.pop() {
            if path.is_dir() {
                unvisited.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if path.to_str().unwrap().contains(part) {
                found.push(path);
            }
        }
        found.sort();
        found
    }
}

pub(crate) fn new_txn() -> TxnContext {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    TxnContext::new("job".parse().unwrap(), TxnId::last_of(COUNT.fetch_add(1, Ordering::Relaxed)), Epoch::FIRST)
}

pub(crate) async fn stage<S: TwoPhaseSink<Handle = LakeHandle>>(
    sink: &S,
    records: Vec<S::Record>,
) -> Result<Staged, SinkError> {
    let mut writer = sink.writer().await?;
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await?;
    writer.write(&txn, &mut handle, records).await?;
    writer.pre_commit(&txn, &mut handle).await?;
    Ok((txn, handle))
}

pub(crate) async fn commit(
    sink: &impl TwoPhaseSink<Handle = LakeHandle>,
    (txn, handle): &Staged,
) -> Result<Committed, SinkError> {
    sink.committer().await?.commit(txn, handle).await
}

pub(crate) async fn append<S: TwoPhaseSink<Handle = LakeHandle>>(sink: &S, records: Vec<S::Record>) -> Staged {
    let staged = stage(sink, records).await.unwrap();
    assert_eq!(commit(sink, &staged).await.unwrap(), Committed::Now);
    staged
}

/// Asserts a permanent error that blames no record and mentions `text`.
#[track_caller]
pub(crate) fn assert_stops<T: Debug>(result: Result<T, SinkError>, text: &str) {
    let error = result.expect_err(text);
    assert!(matches!(error, SinkError::Rejected(_)) && error.scope() == ErrorScope::Sink, "{error}");
    assert!(error.to_string().contains(text), "no {text:?} in {error}");
}
