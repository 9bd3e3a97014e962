//! Decides whether the sink can append under a table's protocol.
//!
//! The Delta kernel rejects any protocol that allows CHECK constraints, generated columns or identity columns, which
//! includes writer versions 3 to 6. The sink enforces constraints and defaults itself, and rejects the other features.
//! It then gives the kernel a state without them, and without `checkpointProtection`, which the kernel does not know.
//!
//! That state, from `for_writing`, is never stored. No commit has a protocol action, a schema change restores the
//! constraints, and a log checkpoint copies both from the log. A transaction's staged file list names the constraints
//! that its rows have passed, and a commit fails if the table has others.

use std::sync::Arc;

use delta_kernel::{
    KernelResult, Snapshot, SnapshotRef,
    actions::{Metadata, Protocol},
    table_configuration::TableConfiguration,
    table_features::{Operation, TableFeature},
};
use serde_json::Value;

use crate::{engine::without_backtrace, sql::constraint_properties};

/// The kernel rejects a protocol that merely allows these. They bind a writer only while a property or a column uses
/// them, and the layout then enforces or rejects each use.
const VALUE_RULES: [TableFeature; 4] = [
    TableFeature::AllowColumnDefaults,
    TableFeature::CheckConstraints,
    TableFeature::GeneratedColumns,
    TableFeature::IdentityColumns,
];
/// Restricts only the cleanup of the log, and checkpoints of versions whose protocol the writer does not support. The
/// sink deletes no log file, and checkpoints only a version that it can write to.
const CHECKPOINT_PROTECTION: &str = "checkpointProtection";
/// The other features of writer versions up to 6.
const LEGACY_FEATURES: [TableFeature; 4] =
    [TableFeature::AppendOnly, TableFeature::Invariants, TableFeature::ChangeDataFeed, TableFeature::ColumnMapping];
/// The writer version that lists its features.
const LISTING_VERSION: i32 = 7;

pub(crate) fn unsupported_feature(snapshot: &SnapshotRef) -> Option<String> {
    let table = snapshot.table_configuration();
    let properties = table.metadata().configuration();
    if properties.contains_key("delta.setTransactionRetentionDuration") {
        return Some("delta.setTransactionRetentionDuration, which expires the proof of commits".to_owned());
    }
    // The kernel would reject a decided commit whose clustering column has no bounds, as with NaN.
    if table.is_feature_supported(&TableFeature::ClusteredTable) {
        return Some("clustering".to_owned());
    }
    let check = |snapshot: SnapshotRef| snapshot.table_configuration().ensure_operation_supported(Operation::Write);
    for_writing(snapshot).and_then(check).err().map(|error| without_backtrace(error).to_string())
}

fn is_hidden(feature: &TableFeature) -> bool {
    VALUE_RULES.contains(feature) || matches!(feature, TableFeature::Unknown(name) if name == CHECKPOINT_PROTECTION)
}

pub(crate) fn for_writing(snapshot: &SnapshotRef) -> KernelResult<SnapshotRef> {
    let table = snapshot.table_configuration();
    let stored = table.protocol();
    let is_allowed = |feature: &TableFeature| table.is_feature_supported(feature);
    let lists_hidden = stored.writer_features().is_some_and(|listed| listed.iter().any(is_hidden));
    let has_hidden = lists_hidden || VALUE_RULES.iter().any(is_allowed);
    if stored.min_writer_version() > LISTING_VERSION || !has_hidden {
        return Ok(snapshot.clone());
    }
    let writer: Vec<_> = match stored.writer_features() {
        Some(listed) => listed.iter().filter(|feature| !is_hidden(feature)).cloned().collect(),
        None => LEGACY_FEATURES.into_iter().filter(is_allowed).collect(),
    };
    let reader = stored.reader_features().map(<[_]>::to_vec);
    let protocol = Protocol::try_new(stored.min_reader_version(), LISTING_VERSION, reader, Some(writer))?;
    let metadata = without_constraints(table.metadata())?;
    let table = TableConfiguration::try_new(metadata, protocol, table.table_root().clone(), table.version())?;
    Snapshot::new(snapshot.log_segment().clone(), table).map(Arc::new)
}

fn without_constraints(metadata: &Metadata) -> KernelResult<Metadata> {
    let mut json = serde_json::to_value(metadata)?;
    let constraints = constraint_properties(metadata.configuration());
    if let Some(properties) = json.get_mut("configuration").and_then(Value::as_object_mut) {
        properties.retain(|name, _| !constraints.contains_key(name));
    }
    Ok(serde_json::from_value(json)?)
}
