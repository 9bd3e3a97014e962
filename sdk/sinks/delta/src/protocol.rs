//! Decides whether the sink can append under a table's protocol.

use std::sync::Arc;

use delta_kernel::{
    KernelResult, Snapshot, SnapshotRef,
    actions::Protocol,
    table_configuration::TableConfiguration,
    table_features::{Operation, TableFeature},
};

use crate::engine::without_backtrace;

/// The kernel rejects a protocol that merely allows these. They bind a writer only while a property or a column uses
/// them, which `unsupported_feature` and the layout check before every append.
const VALUE_RULES: [TableFeature; 3] =
    [TableFeature::CheckConstraints, TableFeature::GeneratedColumns, TableFeature::IdentityColumns];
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
    if let Some(name) = properties.keys().find(|name| name.to_ascii_lowercase().starts_with("delta.constraints.")) {
        return Some(format!("checkConstraints ({name})"));
    }
    // The kernel would reject a decided commit whose clustering column has no bounds, as with NaN.
    if table.is_feature_supported(&TableFeature::ClusteredTable) {
        return Some("clustering".to_owned());
    }
    let check = |snapshot: SnapshotRef| snapshot.table_configuration().ensure_operation_supported(Operation::Write);
    for_writing(snapshot).and_then(check).err().map(|error| without_backtrace(error).to_string())
}

/// The same state under a protocol without `VALUE_RULES`. That protocol is never stored: an append has no protocol
/// action, and a log checkpoint copies the one in the log.
pub(crate) fn for_writing(snapshot: &SnapshotRef) -> KernelResult<SnapshotRef> {
    let table = snapshot.table_configuration();
    let (stored, is_allowed) = (table.protocol(), |feature: &TableFeature| table.is_feature_supported(feature));
    if stored.min_writer_version() > LISTING_VERSION || !VALUE_RULES.iter().any(is_allowed) {
        return Ok(snapshot.clone());
    }
    let writer: Vec<_> = match stored.writer_features() {
        Some(listed) => listed.iter().filter(|feature| !VALUE_RULES.contains(feature)).cloned().collect(),
        None => LEGACY_FEATURES.into_iter().filter(is_allowed).collect(),
    };
    let reader = stored.reader_features().map(<[_]>::to_vec);
    let protocol = Protocol::try_new(stored.min_reader_version(), LISTING_VERSION, reader, Some(writer))?;
    let table =
        TableConfiguration::try_new(table.metadata().clone(), protocol, table.table_root().clone(), table.version())?;
    Snapshot::new(snapshot.log_segment().clone(), table).map(Arc::new)
}
