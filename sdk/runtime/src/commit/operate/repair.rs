//! Opens a client whose coordinator and destination disagree, on condition that neither changes after its inspection.
//!
//! A command inspects both without opening the client. After confirmation, it opens the client if the epoch and the
//! last commit are unchanged, and commits the new position without output.
//!
//! A command that resolves a stop records the newest transaction that it has seen as accepted, and drops the
//! predecessor. `seek --to destination` takes the position and the predecessor from the newest `commit` record instead.
//! `JobSink`'s `open_from_destination` runs the same repair if a normal `open` finds a disagreement. If that commit is
//! still staged, the repair publishes it. If its data turns out to be lost, the repair starts again from the commit
//! before it. If it is neither staged nor done and the sink cannot list its commits, a repeated `commit` shows whether
//! it was published.
//!
//! A client without state repairs itself if its destination is new; see `inspect/first_start.rs`.
//!
//! A command on another host cannot tell whether the job still runs, and asks for `--force`. Exactly once does not
//! depend on this, since a command fences like any other owner.

use ratified_protocol::ClientName;

use crate::{
    boxed::boxed,
    commit::{
        error::{Loss, Result, RuntimeError},
        formats::Liveness,
        inspect::{Inspector, LastPublished},
        sinks::DynJobSink,
        takeover::{DynSinkBuilder, Repair},
    },
};

/// Opens a client. If its coordinator and its destination disagree, it continues after the destination's last commit.
pub(crate) async fn open_from_destination(builder: DynSinkBuilder, client: ClientName) -> Result<DynJobSink> {
    let error = match builder.clone().open(client.clone()).await {
        Err(error) if is_disagreement(&error) => error,
        opened => return opened,
    };
    let mut inspector = Inspector::new(&builder).await?;
    loop {
        let failure = match boxed(adopt_last_commit(builder.clone(), &inspector, client.clone(), error.clone())).await {
            Err(failure) if Loss::of(&failure) == Some(Loss::PartlyPublished) => failure,
            opened => return opened,
        };
        if !boxed(inspector.disregard_lost_commit(&client)).await? {
            return Err(failure);
        }
    }
}

/// `error` is the disagreement that a normal `open` has reported.
async fn adopt_last_commit(
    mut builder: DynSinkBuilder,
    inspector: &Inspector,
    client: ClientName,
    error: RuntimeError,
) -> Result<DynJobSink> {
    let mut found = inspector.inspect(&client).await?;
    let has_other_store = found.has_other_store || builder.authority.was_replaced(&builder, &client).await?;
    let cannot_continue = |reason| RuntimeError::CannotContinue { client: client.clone(), reason, fact: None };
    if let Some((Liveness::Running, holder)) = &found.holder {
        return Err(cannot_continue(format!("{holder} is running and writes there. Stop it, or rename one program")));
    }
    // Nothing is there to repair: no difference from the destination, no unfinished commit and no replaced coordinator.
    if found.problem.is_none() && found.pending == 0 && !has_other_store {
        return Err(error);
    }
    // `verified` turns a last commit whose output may be lost into `Unknown`.
    let last = match inspector.published(&client).await?.verified() {
        // The output may have been restored without its records.
        LastPublished::NoCommit if found.newest_record.is_none() && found.has_published => {
            LastPublished::Unknown("it has no commit record".to_owned())
        }
        last => last,
    };
    let adopted = match last {
        LastPublished::Commit(last) => Some(last),
        LastPublished::NoCommit => None,
        LastPublished::Unknown(_) if error.is_loss() => return Err(error),
        LastPublished::Unknown(why) => {
            return Err(cannot_continue(format!(
                "{why}. Only if the source still has all input, empty the destination and start over under a new \
                 client name. Otherwise keep it, and start a new client after the last record that it has"
            )));
        }
    };
    let position = adopted.as_ref().map(|adopted| adopted.position.clone()).unwrap_or_default();
    let repair = Repair::of(&found, true, adopted); // Drops pending commits, whose input is read again.
    builder.require_unchanged(&client, &mut found, Some(repair)).await?;
    let sink = builder.open(client.clone()).await?.commit_repair(&position).await?;
    tracing::warn!(%client, "the coordinator and the destination disagreed; continuing after the destination's last \
        commit");
    Ok(sink)
}

fn is_disagreement(error: &RuntimeError) -> bool {
    match error {
        RuntimeError::SinkAhead { .. } | RuntimeError::ClientUnknown { .. } | RuntimeError::NotRegistered { .. } => {
            true
        }
        RuntimeError::Coordinator(cause) => cause.is_store_replaced(),
        other => other.is_loss(),
    }
}
