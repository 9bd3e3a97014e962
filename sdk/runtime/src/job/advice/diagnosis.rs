//! Collects the facts on which the remedy for a stop depends. It changes nothing.

use std::time::Duration;

use ratified_protocol::{ClientName, TxnId, beginning, describe_position};
use tokio::time::timeout;

use super::remedy::{Facts, LastCommit, Stop};
use crate::{
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector, LastPublished, Loss, Published, RuntimeError},
    connector::{
        Replay,
        erased::{DynSink as _, DynSource, Position},
        position::Checkpoint,
    },
    job::{
        JobError,
        definition::{Definition, clients::redrive_client},
        repeat::Repeatability,
    },
    redact::escaped,
};

pub(in crate::job) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Verifying a large input can take long. The advice then rests on the facts found so far.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub(in crate::job) enum Check {
    /// Does not disturb a running copy.
    Passive,
    Thorough,
}

pub(in crate::job) fn stop_of(error: &JobError) -> Option<Stop> {
    match error {
        JobError::Source(cause) => cause.replacement().map(Stop::ChangedInput),
        JobError::Runtime(RuntimeError::SinkAhead { .. } | RuntimeError::NotRegistered { .. }) => {
            Some(Stop::UnknownOutput)
        }
        JobError::Runtime(RuntimeError::Coordinator(cause)) => cause.is_store_replaced().then_some(Stop::UnknownOutput),
        JobError::Runtime(error) if Conflict::of(error) == Some(Conflict::Renamed) => Some(Stop::Renamed),
        JobError::Runtime(error) => error.is_loss().then_some(Stop::LostOutput),
        _ => None,
    }
}

pub(in crate::job) fn loss_of(error: &JobError) -> Option<Loss> {
    if let JobError::Runtime(error) = error { Loss::of(error) } else { None }
}

/// What an error says by itself.
pub(in crate::job) fn evident(error: &JobError) -> Facts {
    let last_commit = match loss_of(error) {
        // `LastCommit` places the destination's last commit relative to the job's. `Unpublishable` is a decided commit
        // whose data is gone, so it never arrived. `PartlyPublished` is one that a command has already returned to.
        Some(Loss::DestinationBehind | Loss::Unpublishable) => LastCommit::Earlier,
        Some(Loss::PartlyPublished) => LastCommit::Same,
        Some(Loss::OutputMissing) | None => LastCommit::Unchecked,
    };
    Facts { last_commit, ..Facts::default() }
}

/// A client's last commit in the destination. `has_records`: the destination has records of any of the job's clients.
pub(in crate::job) async fn published(
    inspector: &Inspector,
    client: &ClientName,
    found: &Inspection,
    has_records: bool,
) -> Result<LastPublished, JobError> {
    // Dead letters may be elsewhere, and then survive a restore of the output.
    Ok(match inspector.of_main_sink().published(client).await? {
        // The rows may have been restored without the records.
        LastPublished::NoCommit if !has_records && found.has_published => {
            LastPublished::Unknown("it has no record of any commit".to_owned())
        }
        published => published,
    })
}

pub(in crate::job) fn position_in(
    source: &dyn DynSource,
    checkpoint: Option<&[u8]>,
) -> Result<Option<Position>, JobError> {
    Ok(Checkpoint::of_commit(checkpoint)?.map(|stored| source.position_decoder()(stored.position)).transpose()?)
}

/// The position of the last commit, as its source described it.
pub(in crate::job) fn described(found: &Inspection) -> Option<String> {
    describe_position(found.last.as_ref()?.payload.as_ref()?.as_bytes())
}

/// A stored description is shortened after about 256 bytes.
pub(in crate::job) fn is_same_text(stored: &str, present: &str) -> bool {
    const COMPARED_BYTES: usize = 240;
    beginning(stored, COMPARED_BYTES) == beginning(present, COMPARED_BYTES)
}

/// Whether the source still has the committed input between two positions.
pub(in crate::job) async fn replay(
    source: &mut dyn DynSource,
    from: Option<&Position>,
    to: Option<&Position>,
) -> Replay {
    let Some(to) = to else { return Replay::Unknown };
    source.can_replay(from, to).await.unwrap_or_default()
}

/// `source` is `None` for a partition, whose output may belong to other clients.
pub(in crate::job) async fn diagnose(
    job: &Definition,
    error: &JobError,
    client: &ClientName,
    source: Option<&mut dyn DynSource>,
) -> Facts {
    let mut facts = evident(error);
    facts.destination = job.sinks.capabilities().described().join(", ");
    let Some(stop) = stop_of(error) else { return facts };
    // `in_parts` is false if the source has transactions of its own. Such a source is assumed to be like PostgreSQL's
    // change capture, which rejects the command `seek` and can only start over with `reset` and a new snapshot.
    facts.needs_reset = source.as_ref().is_some_and(|source| !Repeatability::of(source.capabilities()).in_parts());
    facts.has_stated_start = source.as_ref().is_some_and(|source| source.capabilities().states_its_start());
    facts.is_stateful = job.transformation().step.properties.is_stateful;
    let collect = async {
        let rows = job.sink_builder(None).rows().await;
        facts.rows = rows.unwrap_or_default();
        facts.may_be_empty = rows.is_none();
        match (stop, source) {
            (Stop::ChangedInput(_), Some(source)) => facts.earlier_input = other_input(job, client, source).await?,
            (Stop::ChangedInput(_) | Stop::Renamed, _) => {}
            (_, source) => Box::pin(compare(job, error, client, source, &mut facts)).await?,
        }
        Ok::<_, JobError>(())
    };
    if let Ok(Err(error)) = timeout(TIMEOUT, collect).await {
        tracing::debug!(error = %escaped(&error), "cannot check all facts for the remedy");
    }
    facts
}

/// The committed position as it was described then, if the source describes it differently now.
async fn other_input(
    job: &Definition,
    client: &ClientName,
    source: &mut dyn DynSource,
) -> Result<Option<String>, JobError> {
    let mut builder = job.sink_builder(None);
    builder.settings.open_deadline = REQUEST_TIMEOUT;
    let found = boxed(Inspector::new(&builder)).await?.glance(client).await?;
    let present = position_in(source, found.position.as_deref())?.map(|position| source.describe(&position));
    Ok(described(&found).filter(|stored| present.is_some_and(|present| !is_same_text(stored, &present))))
}

/// Compares the destination's last commit with the job's, and asks the source which input it could repeat.
async fn compare(
    job: &Definition,
    error: &JobError,
    client: &ClientName,
    source: Option<&mut dyn DynSource>,
    facts: &mut Facts,
) -> Result<(), JobError> {
    let mut builder = job.sink_builder(None);
    builder.settings.open_deadline = REQUEST_TIMEOUT;
    let mut inspector = boxed(Inspector::new(&builder)).await?;
    if loss_of(error) == Some(Loss::Unpublishable) {
        boxed(inspector.disregard_lost_commit(client)).await?;
    }
    let found = inspector.inspect(client).await?;
    facts.has_gone_back = found.last_txn().is_some_and(|last| builder.authority.has_gone_back(client, last));

    // 1. Place the destination's last commit. One whose output may be lost is disregarded, unless it is later than
    // the job's and the job has stopped for unknown output. It then explains the stop, and becomes `Unverified`.
    let mut published = published(&inspector, client, &found, found.newest_record.is_some()).await?;
    let is_later = matches!(&published, LastPublished::Commit(last) if Some(last.write.txn) > last_write(&found));
    if !(is_later && stop_of(error) == Some(Stop::UnknownOutput)) {
        published = published.verified(); // Turns such a commit into `Unknown`.
    }
    let last_commit = match facts.last_commit {
        LastCommit::Same => LastCommit::Same,
        _ => place(&published, &found, error),
    };
    let is_unverified = matches!(&published, LastPublished::Commit(last) if last.loss.is_some());
    let Some(source) = source else {
        // Another client may have written this partition's output, so a difference proves nothing. `Unverified` is
        // recorded because the advice would otherwise be to continue after a commit whose output may be lost.
        if last_commit == LastCommit::Same || is_unverified {
            facts.last_commit = last_commit;
        }
        return Ok(());
    };
    facts.last_commit = last_commit;

    // 2. Find how far the job has read. If the destination is ahead, its commit says so.
    let published = published.commit();
    let in_destination = position_in(source, published.map(|last| &last.position[..]))?;
    let mut reached = position_in(source, found.position.as_deref())?;
    let mut notes = found.lineage.notes.clone();
    if let Some(last) = published.filter(|_| last_commit == LastCommit::Later || is_unverified) {
        notes = last.notes();
        reached.clone_from(&in_destination);
        source.restore_sample(notes.sample.as_ref()); // Some lines of the input file, stored with the commit.
        let checked = check_resumable(job, client, source, last, Check::Passive).await;
        if checked.is_err_and(|error| !error.is_temporary()) {
            facts.last_commit = LastCommit::Unrecorded;
        }
    }
    source.restore_sample(notes.sample.as_ref()); // The check above is optional, and its seek may change the sample.
    let reached = reached_before_restore(job, source, &found).await?.or(reached);

    // 3. Check whether the source still has the input up to there.
    if facts.last_commit == LastCommit::Earlier {
        facts.since_commit = replay(source, in_destination.as_ref(), reached.as_ref()).await;
    }
    let since_start = replay(source, None, reached.as_ref()).await;
    // A reload would miss earlier input of another source, and redriven letters, which were edited.
    let mut has_other_input = found.lineage.has_other_input() || notes.has_other_input == Some(true);
    if let Some(redrive) = redrive_client(&job.name) {
        has_other_input |= inspector.glance(&redrive).await.is_ok_and(|found| found.has_output());
    }
    // With `needs_reset`, `Complete` means that the output mirrors tables, which a new snapshot rebuilds in full.
    let is_doubtful = since_start == Replay::Complete && has_other_input && !facts.needs_reset;
    facts.since_start = if is_doubtful { Replay::Unknown } else { since_start };
    Ok(())
}

/// The job's last commit with output.
fn last_write(found: &Inspection) -> Option<TxnId> {
    found.lineage.previous.as_ref().map(|write| write.txn)
}

/// Where the destination's last commit lies, relative to the job's.
fn place(published: &LastPublished, found: &Inspection, error: &JobError) -> LastCommit {
    let txn = match published {
        LastPublished::Unknown(_) => return LastCommit::Unrecorded,
        LastPublished::Commit(last) if last.loss.is_some() => return LastCommit::Unverified,
        _ => published.commit().map(|last| last.write.txn),
    };
    if loss_of(error) == Some(Loss::DestinationBehind) {
        // The error proves a loss that these ids need not show: the missing rows may be those of the redrive client, or
        // the job's state may have gone back with the destination.
        LastCommit::Earlier
    } else if txn.is_some() && (txn == last_write(found) || txn == found.undecided) {
        LastCommit::Same
    } else if txn > last_write(found) {
        LastCommit::Later
    } else {
        LastCommit::Earlier
    }
}

/// Fails if the job cannot continue after a commit of the destination. Otherwise returns the error of the source
/// that will then stop it, and that has a remedy of its own.
pub(in crate::job) async fn check_resumable(
    job: &Definition,
    client: &ClientName,
    source: &mut dyn DynSource,
    commit: &Published,
    check: Check,
) -> Result<Option<JobError>, JobError> {
    let Some(stored) = Checkpoint::of_commit(Some(&commit.position))? else { return Ok(None) };
    job.load_state(client, Some(stored.state)).await?;
    let position = source.position_decoder()(stored.position)?;
    let can_repeat = Repeatability::of(source.capabilities());
    let checked = match check {
        // The first seek of a channel tells its producer that the position is durable.
        Check::Thorough if can_repeat.after_restart() => source.seek(Some(&position)).await,
        _ => source.check_position(Some(&position)).await,
    };
    match checked {
        Ok(()) => Ok(None),
        // `accept` can pass lost input later. A source with transactions is assumed unable to go back (`needs_reset`).
        Err(error) if error.replacement().is_some() || (error.is_lost() && can_repeat.in_parts()) => {
            Ok(Some(JobError::Source(error)))
        }
        Err(error) => Err(JobError::Source(error)),
    }
}

/// The position of a commit that a restore took from the destination. The *witness* has noted it beside the input.
pub(in crate::job) async fn reached_before_restore(
    job: &Definition,
    source: &mut dyn DynSource,
    found: &Inspection,
) -> Result<Option<Position>, JobError> {
    let Some(witness) = job.witness.get() else { return Ok(None) };
    let newest = witness.newest(&found.lineage.notes).await.map_err(JobError::State)?;
    let lost = newest.filter(|reached| Some(reached.txn) > found.last_txn().max(found.undecided));
    Ok(lost.and_then(|reached| source.position_decoder()(&reached.position).ok()))
}
