//! Notices that this job has run under another name. It would otherwise load its input again.
//!
//! A state directory is searched at every start. A shared coordinator and the destination's records are searched only
//! for a job without a position. A table's sink needs neither search, because any rows stop such a job.

use ratified_protocol::{ClientName, beginning};

use crate::{
    api::{ClientQuery, CoordinatorApi},
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector, LastPublished, MAX_DESTINATION_BYTES, RuntimeError},
    connector::{
        Replacement, Rows,
        erased::{DynSink as _, DynSource},
    },
    job::{
        JobError,
        advice::diagnosis::{described, is_same_text, position_in},
        definition::{Definition, clients::is_partition_of},
    },
};

const PAGE_SIZE: u32 = 1000;

/// The client that has the job's latest position.
pub(in crate::job) struct OtherName {
    pub(in crate::job) client: ClientName,
    pub(in crate::job) found: Inspection,
}

impl OtherName {
    pub(in crate::job) fn error(&self, own: &ClientName) -> RuntimeError {
        let position = described(&self.found).unwrap_or_default();
        let destination = &self.found.lineage.destination;
        let fact =
            format!("a job named {} has already loaded this input into {destination}, up to {position}", self.client);
        Conflict::Renamed.error(own, fact)
    }
}

pub(in crate::job) async fn other_name(
    job: &Definition,
    source: &mut dyn DynSource,
) -> Result<Option<OtherName>, JobError> {
    let builder = job.sink_builder(None);
    if builder.settings.first_start {
        return Ok(None);
    }
    if let Some(coordinator) = builder.authority.coordinator().filter(|_| builder.authority.is_exclusive())
        && let Some(other) = boxed(in_state_directory(job, coordinator, source)).await?
    {
        return Ok(Some(other));
    }
    if builder.guards_rows() || job.settings.requires_position == Some(false) {
        return Ok(None);
    }
    match boxed(elsewhere(job, source)).await {
        // `open` explains a restored store, and a token need not see other clients.
        Err(error) if !error.is_temporary() => Ok(None),
        found => Ok(found?),
    }
}

async fn in_state_directory(
    job: &Definition,
    coordinator: &CoordinatorApi,
    source: &mut dyn DynSource,
) -> Result<Option<OtherName>, JobError> {
    // `open` explains a restored store.
    let Ok((own, others)) = boxed(later_clients(coordinator.with_own_store_tracker(), &job.name)).await else {
        return Ok(None);
    };
    for other in others {
        let is_same_job = match own.last {
            Some(_) => other.found.lineage.notes.earlier_names.contains(&job.name),
            None => is_same_load(job, &other.found, source).await,
        };
        if is_same_job {
            let inspector = boxed(Inspector::new(&job.sink_builder(None))).await?;
            let found = inspector.inspect(&other.client).await?;
            let is_lost = found.problem.as_ref().is_some_and(RuntimeError::is_loss);
            // The other name's output is gone and the destination is empty, so loading again duplicates nothing.
            let is_new = is_lost && own.last.is_none() && job.rows().await == Rows::None;
            return Ok((!is_new).then_some(OtherName { found, ..other }));
        }
    }
    Ok(None)
}

/// For a job without a position: the name that has last loaded its input into its destination.
async fn elsewhere(job: &Definition, source: &mut dyn DynSource) -> Result<Option<OtherName>, RuntimeError> {
    let builder = job.sink_builder(None);
    let builder = boxed(builder.before_switch(&job.name)).await?.unwrap_or(builder);
    let inspector = boxed(Inspector::new(&builder)).await?.of_main_sink();
    if inspector.glance(&job.name).await?.has_committed() {
        return Ok(None);
    }
    let mut names = inspector.neighbours(&job.name).await?;
    // Kafka and Pulsar cannot list their clients, but they know whether they have output.
    let services = job.sinks.capabilities().services;
    if let Some(coordinator) = builder.authority.coordinator().filter(|_| !builder.authority.is_exclusive())
        && services.has_output().await.unwrap_or(false)
    {
        names.extend(clients_of(&coordinator.with_own_store_tracker()).await?);
    }
    let mut latest: Option<OtherName> = None;
    for client in names.into_iter().filter(|client| *client != job.name && !is_partition_of(&job.name, client)) {
        let found = match boxed(last_state(&inspector, &client)).await {
            // A client that is not a job has no position.
            Err(error) if !error.is_temporary() => continue,
            found => found?,
        };
        let is_later = found.last_txn() > latest.as_ref().and_then(|latest| latest.found.last_txn());
        if is_later && is_same_load(job, &found, source).await {
            latest = Some(OtherName { client, found });
        }
    }
    // The earlier output may have been removed for a new start.
    Ok(if latest.is_some() && builder.rows().await == Some(Rows::None) { None } else { latest })
}

/// A client's state, or its last commit in the destination if that state is lost.
async fn last_state(inspector: &Inspector, client: &ClientName) -> Result<Inspection, RuntimeError> {
    let found = inspector.glance(client).await?;
    if found.last.is_some() {
        return Ok(found);
    }
    match inspector.published(client).await? {
        LastPublished::Commit(last) => last.into_inspection(),
        _ => Ok(found),
    }
}

/// Whether a client has written records of this source to this destination.
async fn is_same_load(job: &Definition, other: &Inspection, source: &mut dyn DynSource) -> bool {
    let destination = job.sinks.capabilities().described().join(", ");
    let is_same_destination = other.lineage.destination == beginning(&destination, MAX_DESTINATION_BYTES);
    let Ok(Some(position)) = position_in(source, other.position.as_deref()) else { return false };
    let is_same_name = described(other).is_some_and(|stored| is_same_text(&stored, &source.describe(&position)));
    if destination.is_empty() || !is_same_destination || !is_same_name || !other.has_output() {
        return false;
    }
    source.restore_sample(other.lineage.notes.sample.as_ref());
    let checked = source.check_position(Some(&position)).await;
    source.restore_sample(None);
    // The input is the same if the position is valid in it, or if a replaced file has some of the earlier records.
    checked.err().is_none_or(|error| error.replacement() == Some(Replacement::Overlapping))
}

/// This client, and those that have committed after it, the latest first.
async fn later_clients(
    coordinator: CoordinatorApi,
    name: &ClientName,
) -> Result<(Inspection, Vec<OtherName>), RuntimeError> {
    let own = Inspection::of(&coordinator, name).await?;
    let mut others = Vec::new();
    for client in clients_of(&coordinator).await?.into_iter().filter(|client| client != name) {
        others.push(OtherName { found: Inspection::of(&coordinator, &client).await?, client });
    }
    others.retain(|other| other.found.last_txn() > own.last_txn());
    others.sort_by_key(|other| std::cmp::Reverse(other.found.last_txn()));
    Ok((own, others))
}

async fn clients_of(coordinator: &CoordinatorApi) -> Result<Vec<ClientName>, RuntimeError> {
    all_pages(coordinator, ClientQuery { page_size: Some(PAGE_SIZE), ..ClientQuery::default() }).await
}

pub(super) async fn all_pages(api: &CoordinatorApi, mut query: ClientQuery) -> Result<Vec<ClientName>, RuntimeError> {
    let mut clients = Vec::new();
    loop {
        let page = api.clients(&query).await?;
        clients.extend(page.items.into_iter().map(|item| item.client_name));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(clients);
        }
    }
}
