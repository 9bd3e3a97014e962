//! Remembers a restore of the destination that a running job has seen, if its source cannot notice missing input.
//!
//! A job without a disk goes back with its destination. An automatic restart would skip the files that were archived
//! after the restored commit, and leave no trace of it.

use std::sync::Arc;

use super::splits::Splits;
use crate::{
    job::{JobError, StateStore, state},
    runtime::{BEHIND, RuntimeError},
};

const UNRESOLVED: &str = "an earlier run saw that the destination had lost commits. Put back the input files that were \
     removed after its last remaining commit, and use `seek --to destination`. To continue without them, use `accept`";

impl Splits {
    fn restore_note(&self) -> Option<(&Arc<dyn StateStore>, String)> {
        let store = self.context.options.settings.tenure.as_ref().and(self.settings.config.state_store.as_ref())?;
        Some((store, format!("{}.restored", state::prefix(self.name.as_str()))))
    }

    /// Stores the note if this error of a running job shows a restore.
    pub(super) async fn note_restore(&self, error: &JobError) {
        let is_restore =
            matches!(error, JobError::Runtime(RuntimeError::Sink { call: BEHIND, error }) if error.is_lost());
        let Some((store, name)) = self.restore_note().filter(|_| is_restore) else { return };
        if let Err(error) = store.put(&name, Vec::new()).await {
            tracing::error!(%error, "cannot record the restore; put back removed input files before the next start");
        }
    }

    pub(super) async fn has_restore_note(&self) -> Result<bool, JobError> {
        let Some((store, name)) = self.restore_note() else { return Ok(false) };
        Ok(store.get(&name).await.map_err(JobError::State)?.is_some())
    }

    pub(super) async fn check_restore_note(&self) -> Result<(), JobError> {
        if !self.has_restore_note().await? {
            return Ok(());
        }
        Err(RuntimeError::CannotContinue { client: self.name.clone(), reason: UNRESOLVED.to_owned() }.into())
    }

    pub(super) async fn remove_restore_note(&self) -> Result<(), JobError> {
        let Some((store, name)) = self.restore_note() else { return Ok(()) };
        store.delete(&name).await.map_err(JobError::State)
    }
}
