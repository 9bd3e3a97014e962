//! Adds columns to a table.

use std::collections::BTreeMap;

use delta_kernel::{
    Engine, FileMeta, FilteredEngineData, KernelError, KernelResult, KernelResultIterator, SnapshotRef,
    committer::{CommitMetadata, CommitResponse, Committer, PublishMetadata},
    engine::arrow_utils::to_json_bytes,
    expressions::ColumnName,
    schema::{StructField, StructType},
    transaction::{Transaction, UpdateTableOperation},
};
use ratified_lake::format::NewColumn;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::{actions::ENGINE_INFO, create::struct_type, protocol::for_writing, sql::constraint_properties};

/// Each column with the path of its parent.
pub(crate) type Additions = Vec<(ColumnName, StructField)>;

pub(crate) fn additions(columns: &[NewColumn]) -> Result<Additions, String> {
    let mut additions = Vec::new();
    for NewColumn { parent, field, .. } in columns {
        let json = struct_type(&vec![field.clone()].into(), true)?;
        let parsed = StructType::deserialize(json).map_err(|error| error.to_string())?;
        additions.extend(parsed.into_fields().map(|field| (ColumnName::new(parent), field)));
    }
    Ok(additions)
}

pub(crate) fn transaction(
    snapshot: &SnapshotRef,
    additions: Additions,
    engine: &dyn Engine,
) -> KernelResult<Transaction> {
    let constraints = constraint_properties(snapshot.table_configuration().metadata().configuration());
    let builder = for_writing(snapshot)?.update_table(UpdateTableOperation::AlterTable, ENGINE_INFO, false);
    let builder = additions.into_iter().fold(builder, |builder, (parent, field)| builder.add_column_at(parent, field));
    builder.build(engine, Box::new(WithConstraints(constraints)))
}

/// Puts the constraints that [`for_writing`] hides from the kernel back into the new metadata.
struct WithConstraints(BTreeMap<String, String>);

impl Committer for WithConstraints {
    fn commit(
        &self,
        engine: &dyn Engine,
        actions: KernelResultIterator<'_, FilteredEngineData>,
        commit: CommitMetadata,
    ) -> KernelResult<CommitResponse> {
        let mut lines = String::new();
        for action in serde_json::Deserializer::from_slice(&to_json_bytes(actions)?).into_iter::<Value>() {
            let mut action = action?;
            if let Some(metadata) = action.get_mut("metaData") {
                let properties = metadata.get_mut("configuration").and_then(Value::as_object_mut);
                let properties = properties.ok_or_else(|| KernelError::missing_data("the table's properties"))?;
                properties.extend(self.0.iter().map(|(name, sql)| (name.clone(), json!(sql))));
            }
            lines += &format!("{action}\n");
        }
        let path = commit.published_commit_path()?;
        let size = lines.len() as u64;
        match engine.storage_handler().put(&path, lines.into(), false) {
            Ok(()) => {
                Ok(CommitResponse::Committed { file_meta: FileMeta::new(path, commit.in_commit_timestamp(), size) })
            }
            Err(KernelError::FileAlreadyExists(_)) => Ok(CommitResponse::Conflict { version: commit.version() }),
            Err(error) => Err(error),
        }
    }

    fn is_catalog_committer(&self) -> bool {
        false
    }

    fn publish(&self, _: &dyn Engine, _: PublishMetadata) -> KernelResult<()> {
        Err(KernelError::unsupported("catalogManaged"))
    }
}
