//! Notices that a state directory holds this job under another name. The job would otherwise load its input again.
//!
//! A shared coordinator is not searched, because its clients are different jobs that may well look alike.

use ratified_protocol::ClientName;

use crate::{
    api::{ClientQuery, CoordinatorApi},
    beginning::beginning,
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector, MAX_DESTINATION_BYTES, RuntimeError},
    connector::{
        Replacement, Rows,
        erased::{DynSink as _, DynSource},
    },
    job::{
        JobError,
        advice::diagnosis::{described, is_same_text, position_in},
        definition::Definition,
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
        let (position, destination) = (described(&self.found).unwrap_or_default(), &self.found.lineage.destination);
        let fact = format!(
            "the state directory shows that a job named {} has already loaded this input into {destination}, up to {position}",
            self.client
        );
        Conflict::Renamed.error(own, fact)
    }
}

pub(in crate::job) async fn other_name(
    job: &Definition,
    source: &mut dyn DynSource,
) -> Result<Option<OtherName>, JobError> {
    let builder = job.sink_builder(None);
    let is_searched = builder.authority.is_exclusive() && !builder.settings.first_start;
    let Some(coordinator) = builder.authority.coordinator().filter(|_| is_searched) else { return Ok(None) };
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
            let inspector = boxed(Inspector::new(&builder)).await?;
            let found = inspector.inspect(&other.client).await?;
            let is_lost = found.problem.as_ref().is_some_and(RuntimeError::is_loss);
            let is_new = is_lost && own.last.is_none() && job.rows().await == Rows::None;
            return Ok((!is_new).then_some(OtherName { found, ..other }));
        }
    }
    Ok(None)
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
    checked.err().is_none_or(|error| error.replacement() == Some(Replacement::Overlapping))
}

/// This client, and those that have committed after it, the latest first.
async fn later_clients(
    coordinator: CoordinatorApi,
    name: &ClientName,
) -> Result<(Inspection, Vec<OtherName>), RuntimeError> {
    let own = Inspection::of(&coordinator, name).await?;
    let mut query = ClientQuery { page_size: Some(PAGE_SIZE), ..ClientQuery::default() };
    let mut others = Vec::new();
    loop {
        let page = coordinator.clients(&query).await?;
        for client in page.items.into_iter().map(|item| item.client_name).filter(|client| client != name) {
            others.push(OtherName { found: Inspection::of(&coordinator, &client).await?, client });
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            break;
        }
    }
    others.retain(|other| other.found.last_txn() > own.last_txn());
    others.sort_by_key(|other| std::cmp::Reverse(other.found.last_txn()));
    Ok((own, others))
}
