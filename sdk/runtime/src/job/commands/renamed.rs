//! `accept` for a renamed job: it takes over the position and the state that it had under its other name.

use ratified_protocol::ClientName;

use super::{
    operator::Operator,
    part::Part,
    planned::{History, Move},
};
use crate::{
    boxed::boxed,
    commit::{Action, Inspector},
    connector::position::Checkpoint,
    job::{JobError, advice::diagnosis::described, checks::renames::OtherName, definition::clients::redrive_client},
};

const MAX_EARLIER_NAMES: usize = 5;

impl Operator {
    pub(super) async fn plan_rename(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        OtherName { client, mut found }: OtherName,
    ) -> Result<Move, JobError> {
        // The lock of a state directory already excludes the other name.
        if !self.job.options.authority.is_exclusive() {
            self.reject_if_running(&client, &found)?;
        }
        // The position depends on the outcome of pending commits.
        if found.pending > 0 && !self.is_preview() {
            let mut builder = self.job.sink_builder(None);
            builder.settings.action = Some(Action::now(builder.settings.owner.to_string(), "settle", ""));
            boxed(builder.require_unchanged(&client, &mut found, None)).await?;
            builder.open(client.clone()).await?.close().await?;
            found = inspector.glance(&client).await?;
        }
        let description = described(&found).unwrap_or_default();
        let position = match Checkpoint::of_commit(found.position.as_deref())? {
            Some(stored) => {
                let state = self.copy_state(&client, &part.client, stored.state).await?;
                Checkpoint { state: &state, ..stored }.encode(&description)
            }
            None => Vec::new(),
        };
        let effect = format!("accept: takes over from {client}, and continues after {description}");
        let mut planned = Move::new(position, effect);

        let mut notes = found.lineage.notes.clone();
        if let Some(source) = &mut part.source {
            source.restore_sample(notes.sample.as_ref());
        }
        // The new name does not know which dead letters were redriven.
        if let Some((redrive, newest)) = redrive_client(&client).zip(found.last_txn())
            && inspector.glance(&redrive).await?.has_output()
        {
            notes.replay(None, newest);
            notes.has_other_input = Some(true);
        }
        notes.earlier_names.insert(0, client);
        notes.earlier_names.truncate(MAX_EARLIER_NAMES);
        planned.notes = Some(Box::new(notes));
        Ok(planned.resolving(part, History::Keep))
    }

    /// A large snapshot is stored under its client's name, so this copies it. The sequence (0, 0) precedes every
    /// commit.
    async fn copy_state(&self, from: &ClientName, to: &ClientName, stored: &[u8]) -> Result<Vec<u8>, JobError> {
        let mut step = self.job.transformation().step;
        if !step.properties.is_stateful || self.is_preview() {
            return Ok(stored.to_vec());
        }
        let mut earlier = self.job.load_state(from, Some(stored)).await?;
        earlier.restore(step.chain.states()).await.map_err(JobError::State)?;
        let mut own = self.job.load_state(to, None).await?;
        own.clock = earlier.clock;
        Ok(own.save(step.chain.states(), (0, 0)).await.map_err(JobError::State)?.encode())
    }
}
