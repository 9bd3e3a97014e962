//! Stops a job without a disk whose destination was restored, if input that it had read since is gone.

use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector, Loss},
    connector::{
        Replay,
        erased::{DynSource, Position},
    },
    job::{
        JobError,
        advice::diagnosis::{loss_of, position_in, replay},
        run::splits::Splits,
    },
};

impl Splits {
    /// Notes the restore that this error of a running job shows, if any.
    pub(in crate::job) async fn note_restore(&self, error: &JobError) {
        let is_restore = loss_of(error) == Some(Loss::DestinationBehind);
        if let Some(witness) = self.witness.get().filter(|_| is_restore) {
            witness.record_restore().await;
        }
    }

    /// The position of a commit that the destination had, and no longer has.
    pub(in crate::job) async fn reached_before_restore(
        &self,
        source: &mut dyn DynSource,
        found: &Inspection,
    ) -> Result<Option<Position>, JobError> {
        let Some(witness) = self.witness.get() else { return Ok(None) };
        let newest = witness.newest(&found.lineage.notes).await.map_err(JobError::State)?;
        let lost = newest.filter(|reached| Some(reached.txn) > found.last_txn().max(found.undecided));
        Ok(lost.and_then(|reached| source.position_decoder()(&reached.position).ok()))
    }

    /// The input that only such commits have covered, and that is gone.
    pub(in crate::job) async fn gone_since_restore(
        &self,
        source: &mut dyn DynSource,
        found: &Inspection,
    ) -> Result<Option<String>, JobError> {
        let Some(reached) = self.reached_before_restore(source, found).await? else { return Ok(None) };
        let from = position_in(source, found.position.as_deref())?;
        Ok(match replay(source, from.as_ref(), Some(&reached)).await {
            Replay::Gone(input) => Some(input),
            _ => None,
        })
    }

    pub(in crate::job) async fn check_restore(
        &self,
        source: &mut dyn DynSource,
        client: &ClientName,
    ) -> Result<(), JobError> {
        if self.witness.get().is_none() {
            return Ok(());
        }
        let inspector = boxed(Inspector::new(&self.sink_builder(None))).await?;
        let found = inspector.glance(client).await?;
        let Some(input) = self.gone_since_restore(source, &found).await? else { return Ok(()) };
        // A running copy notes commits after the one that was just read.
        if inspector.glance(client).await?.last_txn() != found.last_txn() {
            return Ok(());
        }
        let fact = format!("the destination was restored to an earlier commit, and the source no longer has {input}");
        Err(Conflict::InputGone.error(client, fact).into())
    }
}
