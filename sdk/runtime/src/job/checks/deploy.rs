//! Checks that a new copy of a job can run, before it replaces one that does.
//!
//! Opening the job's client fences the running copy. That copy keeps committing during these checks.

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
const MAX_TRIES: usize = 5;
const PAUSE: Duration = Duration::from_millis(200);
/// For a job that *parks*: it waits after an error (`park_on_error`). Its service must start while the source is down.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long such a job retries the checks of its sink before it checks whether its source is down.
const FIRST_TRY: Duration = Duration::from_secs(2);
const SAMPLE_RECORDS: usize = 64;

#[derive(PartialEq)]
enum Scope {
    Everything,
    /// A heartbeat without a claim may be that of a dead copy. Only a state that cannot be loaded then fails the check.
    StateOnly,
}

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

/// Checks the sink and then the last commit, if another copy may be running.
async fn check_takeover(
    job: &Definition,
    source: &mut dyn DynSource,
    builder: &DynSinkBuilder,
    has_heartbeat: bool,
    store: Option<Arc<dyn StateStore>>,
) -> Result<(), JobError> {
    let deadline = builder.settings.open_deadline;
    let first_try = if job.settings.parks { deadline.min(FIRST_TRY) } else { deadline };
    let inspector_if_claimed = match boxed(builder.check_before_takeover_within(&job.name, first_try)).await {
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
    let (inspector, scope) = match inspector_if_claimed {
        Some(inspector) => (inspector, Scope::Everything),
        None if has_heartbeat && job.transformation().step.properties.is_stateful => {
            (boxed(Inspector::new(builder)).await?, Scope::StateOnly)
        }
        // No copy can be disturbed, so `open` goes first.
        None => return Ok(()),
    };
    check_last_commit(job, source, &inspector, scope, store).await
}

/// Runs `check_resume` on the last commit. After a failure, it inspects the job again to see whether to try once more.
async fn check_last_commit(
    job: &Definition,
    source: &mut dyn DynSource,
    inspector: &Inspector,
    scope: Scope,
    store: Option<Arc<dyn StateStore>>,
) -> Result<(), JobError> {
    let mut checked = inspector.glance(&job.name).await?;
    let mut tries = 0;
    let mut had_problem = false;
    loop {
        let error = match check_resume(job, source, &checked, store.clone()).await {
            Err(error @ JobError::State(_)) if checked.other_job.is_none() => error, // The state is this job's own.
            Err(JobError::Source(cause)) if job.settings.parks && cause.is_temporary() => return Ok(()),
            _ if scope == Scope::StateOnly => return Ok(()),
            Ok(Some(position)) => return boxed(check_record_type(job, source, &position)).await,
            Ok(None) => return Ok(()),
            Err(error) => error,
        };
        tries += 1;
        sleep(PAUSE).await;
        let latest = inspector.inspect(&job.name).await?;
        let has_new_commit = latest.last_txn() != checked.last_txn();
        // A commit during an inspection looks like a problem too, but the next inspection then shows that commit.
        let has_problem = !has_new_commit && (latest.problem.is_some() || latest.has_other_store);
        let is_unchanged = latest.newest_record == checked.newest_record && latest.pending == checked.pending;
        if has_problem && had_problem && is_unchanged {
            // No copy is repairing this, and only `open` can tell the true position.
            return Ok(());
        }
        had_problem = has_problem;
        let mut is_worth_retry = has_new_commit || has_problem || error.is_temporary();
        // Only `open` can settle an undecided commit, so it is enough that the job can continue after that.
        if let Some(undecided) = latest.if_committed()?.filter(|_| !has_new_commit) {
            let Err(later_error) = check_resume(job, source, &undecided, store.clone()).await else { return Ok(()) };
            is_worth_retry |= later_error.is_temporary();
        }
        if tries == MAX_TRIES || !is_worth_retry {
            return Err(error);
        }
        checked = latest;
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
    state.restore(job.transformation().step.chain.states()).await.map_err(JobError::State)?;
    source.restore_sample(found.lineage.notes.sample.as_ref()); // A file source recognizes a replaced file by it.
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
    let Ok(emitted) = step.chain.apply(inputs, &mut NoRefetch).await else { return Ok(()) };
    let Some(checking) = check(job.name.clone(), job.sinks.items.outputs(emitted.records)) else { return Ok(()) };
    match checking.await {
        Err(error @ SinkError::Rejected(_)) => Err(RuntimeError::Sink { call: "sink.start_check", error }.into()),
        // `open` waits for an outage to end.
        _ => Ok(()),
    }
}
