//! A client without state starts over if its main destination is new.
//!
//! An earlier run may have left dead letters, and markers in a control schema. Those traces would otherwise count as
//! output. A destination that was only emptied is not new, because consumers may have taken its output.

use ratified_protocol::{ClientName, TxnId};

use super::job::DynJobSink;
use crate::{
    boxed::boxed,
    commit::{
        error::{Conflict, RuntimeError},
        formats::Liveness,
        inspect::{Inspection, Inspector},
        operate::Repair,
        takeover::DynSinkBuilder,
    },
    connector::Rows,
};

/// Opens a job's client. To start over, it commits an empty position that accepts the traces, as `seek --to start`
/// does.
pub(crate) async fn open_or_start_over(
    mut builder: DynSinkBuilder,
    client: ClientName,
) -> Result<DynJobSink, RuntimeError> {
    let error = match boxed(DynJobSink::open(builder.clone(), client.clone())).await {
        Err(error) => error,
        opened => return opened,
    };
    let Some(mut found) = boxed(builder.only_traces(&client, &error)).await? else { return Err(error) };
    let opener = builder.settings.opener.clone();
    let repair = Repair::of(&found, true, None);
    builder.require_unchanged(&client, &mut found, Some(repair)).await?;
    let mut sink = boxed(DynJobSink::open(builder, client)).await?;
    if let Some(opener) = opener {
        opener.note_epoch(sink.transactions.owner.epoch);
        opener.note_open();
        opener.note_claim();
    }
    // This run may write the rows of the earlier dead letters, so `redrive` must hold them back.
    newest_trace(&found).into_iter().for_each(|newest| sink.notes().replay(None, newest));
    if let Err(error) = sink.commit_action(&[]).await {
        let _ = sink.close().await;
        return Err(error);
    }
    Ok(sink)
}

pub(super) fn newest_trace(found: &Inspection) -> Option<TxnId> {
    found.newest_record.max(found.newest_visible)
}

impl DynSinkBuilder {
    /// The client's inspection, if it may start over despite this error of `open`.
    pub(super) async fn only_traces(
        &self,
        client: &ClientName,
        error: &RuntimeError,
    ) -> Result<Option<Inspection>, RuntimeError> {
        let settings = &self.settings;
        let may_be_first = settings.opener.as_ref().map_or(settings.first_start, |opener| opener.may_be_first());
        let has_traces =
            matches!(error, RuntimeError::SinkAhead { .. }) || Conflict::of(error) == Some(Conflict::CoordinatedWriter);
        if !may_be_first || !has_traces || settings.action.is_some() {
            return Ok(None);
        }
        let check = async {
            let inspector = Inspector::new(self).await?;
            let found = inspector.inspect(client).await?;
            Ok(self.starts_over(&inspector, client, &found).await?.then_some(found))
        };
        let found = match check.await {
            Err(error) if RuntimeError::is_temporary(&error) => return Err(error),
            // The error of `open` says more than a missing permission does.
            checked => checked.unwrap_or_default(),
        };
        if found.is_some() {
            tracing::info!(%client, "the destination is new and there is no state; starting over");
        }
        Ok(found)
    }

    /// Whether a client has no state, and its main destination is new.
    pub(crate) async fn starts_over(
        &self,
        inspector: &Inspector,
        client: &ClientName,
        found: &Inspection,
    ) -> Result<bool, RuntimeError> {
        let is_running = matches!(found.holder, Some((Liveness::Running, _)));
        if found.last.is_some() || found.pending > 0 || found.has_other_store || found.lacks_claims || is_running {
            return Ok(false);
        }
        // Staged dead letters count too: another copy may have decided them.
        if inspector.has_staged(client).await? {
            return Ok(false);
        }
        let main = inspector.of_main_sink();
        Ok(match (main.published(client).await?, self.rows().await) {
            (Ok(None), None | Some(Rows::None)) => true,
            // A recreated table may have been filled with a copy of the rows.
            (Ok(Some(last)), Some(Rows::None)) => last.loss.is_some(),
            _ => false,
        })
    }

    /// The rows in the main destination; `None` if the sink cannot tell.
    pub(crate) async fn rows(&self) -> Option<Rows> {
        let mut capabilities = self.sink.capabilities();
        capabilities.complete_probes();
        capabilities.services.rows().await
    }
}
