//! Checks that a new copy of a job can run, before it replaces one that does.

use std::{sync::Arc, time::Duration};

use ratified_protocol::ClientName;
use tokio::time::{sleep, timeout};

use crate::{
    boxed::boxed,
    commit::{DynSinkBuilder, Inspection, Inspector, RuntimeError},
    connector::{
        erased::{DynSink as _, DynSource, Position},
        position::Checkpoint,
    },
    error::{Cause, SinkError},
    job::{JobError, StateStore, definition::Definition, state::CommittedState, step::NoRefetch},
};

/// The running copy can delete the snapshot or the input of a commit that was just read.
const MAX_READINGS: usize = 5;
const PAUSE: Duration = Duration::from_millis(200);
/// For a job that parks, whose service must start while the source is down.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long such a job retries the checks of its sink before it checks whether its source is down.
const FIRST_TRY: Duration = Duration::from_secs(2);
const SAMPLE_RECORDS: usize = 64;

/// The checks that do not disturb a running copy. Returns the result of [`DynSinkBuilder::before_switch`].
///
/// `has_heartbeat` says that another replica is alive. It has no claim while it restarts.
pub(in crate::job) async fn check_beside_owner(
    job: &Definition,
    source: &mut dyn DynSource,
    client: &ClientName,
    builder: &DynSinkBuilder,
    has_heartbeat: bool,
) -> Result<Option<DynSinkBuilder>, JobError> {
    let earlier = boxed(builder.before_switch(client)).await?;
    if *client == job.name && !builder.authority.is_exclusive() {
        let store = if earlier.is_some() { job.store_before_switch() } else { job.settings.config.state_store.clone() };
        check_takeover(job, source, earlier.as_ref().unwrap_or(builder), has_heartbeat, store).await?;
    }
    Ok(earlier)
}

async fn check_takeover(
    job: &Definition,
    source: &mut dyn DynSource,
    builder: &DynSinkBuilder,
    has_heartbeat: bool,
    store: Option<Arc<dyn StateStore>>,
) -> Result<(), JobError> {
    let deadline = builder.settings.open_deadline;
    let first_try = if job.settings.parks { deadline.min(FIRST_TRY) } else { deadline };
    let beside_claim = match boxed(builder.check_before_takeover_within(&job.name, first_try)).await {
        // A mirror's check reads its source, on which the service must not depend. `open` repeats that check.
        Err(error) if job.settings.parks && error.is_temporary() => {
            let found = boxed(Inspector::new(builder)).await?.glance(&job.name).await?;
            match boxed(check_resume(job, source, &found, store.clone())).await {
                Err(JobError::Source(cause)) if cause.is_temporary() => return Ok(()),
                _ => boxed(builder.check_before_takeover(&job.name)).await?,
            }
        }
        checked => checked?,
    };
    // `None` means that no claim was found. A heartbeat alone may be that of a dead copy, so the check must then
    // reject nothing that could run, and only a state that cannot be loaded counts.
    let checks_only_state = beside_claim.is_none();
    let inspector = match beside_claim {
        Some(inspector) => inspector,
        None if has_heartbeat && job.transformation().step.properties.is_stateful => {
            boxed(Inspector::new(builder)).await?
        }
        // No copy can be disturbed, so `open` goes first.
        None => return Ok(()),
    };
    let mut found = inspector.glance(&job.name).await?;
    let mut readings = 0;
    let mut had_problem = false;
    loop {
        let error = match check_resume(job, source, &found, store.clone()).await {
            Err(error @ JobError::State(_)) if found.other_job.is_none() => error,
            Err(JobError::Source(cause)) if job.settings.parks && cause.is_temporary() => return Ok(()),
            _ if checks_only_state => return Ok(()),
            Ok(Some(position)) => return boxed(check_record_type(job, source, &position)).await,
            Ok(None) => return Ok(()),
            Err(error) => error,
        };
        readings += 1;
        sleep(PAUSE).await;
        let now = inspector.inspect(&job.name).await?;
        let last = |found: &Inspection| found.last.as_ref().map(|last| last.txn_id);
        let has_moved = last(&now) != last(&found);
        // A commit during an inspection looks like a problem too, but the next inspection then shows that commit.
        let has_problem = !has_moved && (now.problem.is_some() || now.has_other_store);
        if has_problem && had_problem && (now.newest_record, now.pending) == (found.newest_record, found.pending) {
            // No copy is repairing this, and only `open` can tell the true position.
            return Ok(());
        }
        had_problem = has_problem;
        // Only `open` can settle an undecided commit, so it is enough that the job can continue after that.
        let mut may_pass = has_moved || has_problem || error.is_temporary();
        if let Some(next) = now.if_committed()?.filter(|_| !has_moved) {
            match check_resume(job, source, &next, store.clone()).await {
                Ok(_) => return Ok(()),
                Err(other) => may_pass |= other.is_temporary(),
            }
        }
        if readings == MAX_READINGS || !may_pass {
            return Err(error);
        }
        found = now;
    }
}

/// Checks that this program can load the state and the position of the last commit. Returns the position.
pub(in crate::job) async fn check_resume(
    job: &Definition,
    source: &mut dyn DynSource,
    found: &Inspection,
    store: Option<Arc<dyn StateStore>>,
) -> Result<Option<Position>, JobError> {
    let stored = Checkpoint::of_commit(found.position.as_deref())?;
    let position = stored.as_ref().map(|stored| source.position_decoder()(stored.position)).transpose()?;
    let state = CommittedState::load(job.name.to_string(), store, stored.map(|stored| stored.state));
    let mut state = state.await.map_err(JobError::State)?;
    state.restore(job.transformation().step.states()).await.map_err(JobError::State)?;
    source.restore_sample(found.lineage.notes.sample.as_ref());
    let limit = if job.settings.parks { SOURCE_TIMEOUT } else { Duration::MAX };
    let checked = timeout(limit, source.check_position(position.as_ref())).await;
    checked.unwrap_or_else(|_| Err(Cause::temporary("the source does not respond"))).map_err(JobError::Source)?;
    Ok(position)
}

/// Only a value shows the fields of its type, so this transforms some committed input again and discards the output.
/// Any step that is not declared pure may have side effects, so its job goes without that.
async fn check_record_type(job: &Definition, source: &mut dyn DynSource, committed: &Position) -> Result<(), JobError> {
    let mut step = job.transformation().step;
    let check = job.sinks.capabilities().services.record_check.filter(|_| step.properties.is_pure());
    let unfit = |cause: Cause| {
        let why = format!(
            "{cause}. This copy has not taken over. If only later input will fit it, stop the running one first"
        );
        JobError::from(RuntimeError::Setup(Cause::new(why)))
    };
    let inputs = source.preview(committed, if check.is_some() { SAMPLE_RECORDS } else { 0 }).await.map_err(unfit)?;
    let Some(check) = check.filter(|_| !inputs.is_empty()) else { return Ok(()) };
    let Ok(emitted) = step.apply(inputs, &mut NoRefetch).await else { return Ok(()) };
    let Some(checking) = check(job.name.clone(), job.sinks.items.outputs(emitted.records)) else { return Ok(()) };
    match checking.await {
        Err(error @ SinkError::Rejected(_)) => Err(RuntimeError::Sink { call: "sink.start_check", error }.into()),
        // `open` waits for an outage to end.
        _ => Ok(()),
    }
}
