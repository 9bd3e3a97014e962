//! What there is in all partitions, and what is done to participants, who are in any.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::{
    Partition,
    route::{Listed, MarkError, Place, Places, acted, merge, overview as add_up, page_size, ranked},
};
use ratified_core::{Page, Request, StuckFilter, means_of_retiring};
use ratified_protocol::{ActKind, Code, List, NameSet, OverviewAnswer, ParticipantAnswer, Problem, StuckItem};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    fan_out::{LATE, Told, all, ask, fitted, stores, together, until, whole, with},
    routed_request::Call,
};
use crate::{
    http::{
        frontend::Frontend,
        handlers::{monitoring, submit::Ask},
    },
    partitions::Door,
};

/// One page of what is listed by names.
pub(super) async fn by_name<T: Listed + Serialize + DeserializeOwned>(
    frontend: &Frontend,
    call: &Call,
    size: usize,
) -> Result<Response, Problem> {
    let partitions = frontend.doors().partitions();
    let answers = all(frontend, partitions.all().map(|partition| (partition, call.clone()))).await;
    let store = stores(&answers);
    let pages: BTreeMap<Partition, List<T>> = match whole(answers) {
        Ok(pages) => pages,
        Err(refused) => return Ok(refused),
    };
    let page = merge(pages.into_values().collect(), size);
    together(&page.map_err(|error| Problem::new(Code::StorageUnavailable, error.to_string()))?, store)
}

/// One page of what is unfinished, the longest in its state first.
pub(super) async fn stuck(
    frontend: &Frontend,
    call: &Call,
    (filter, visible): (&StuckFilter, &NameSet),
    page: &Page,
) -> Result<Response, Problem> {
    let invalid = |error: MarkError| Problem::new(Code::InvalidArgument, error.to_string());
    let mut places = Places::parse(page.token.as_deref(), frontend.doors().partitions()).map_err(invalid)?;
    let size = page_size(page.size);
    let from: BTreeMap<_, _> = places.iter().map(|(partition, place)| (partition, place.map(str::to_owned))).collect();
    let part = |partition: Partition, size: usize| {
        let token = from.get(&partition).cloned().flatten();
        let target = with(call.target(), &[("pageSize", Some(size.to_string())), ("pageToken", token.clone())]);
        let page = Page { size: Some(size as u64), token };
        call.asking(
            Ask::Step(Request::Stuck { filter: filter.clone(), visible: visible.clone(), page }),
            target,
            Bytes::new(),
        )
    };
    let answers = all(frontend, from.keys().map(|partition| (*partition, part(*partition, size)))).await;
    let store = stores(&answers);
    let pages = match whole::<List<StuckItem>>(answers) {
        Ok(pages) => fitted(frontend, pages, size, part).await,
        Err(refused) => Err(refused),
    };
    let pages = match pages {
        Ok(pages) => pages,
        Err(refused) => return Ok(refused),
    };
    let mut items = BTreeMap::new();
    for (partition, page) in pages {
        places.go_on(partition, page.next_page_token);
        items.insert(partition, page.items);
    }
    let mut list = List::new(ranked(items), places.token());
    list.visible = visible.cut(&filter.client_prefix);
    together(&list, store)
}

/// Retires a participant everywhere, or takes it back. What a partition has recorded is recorded again by a repeat: until all
/// have answered, it is not done.
pub(super) async fn act(frontend: &Frontend, call: &Call) -> Result<Response, Problem> {
    let partitions = frontend.doors().partitions();
    let answers = all(frontend, partitions.all().map(|partition| (partition, call.clone()))).await;
    let store = stores(&answers);
    let answers: BTreeMap<Partition, ParticipantAnswer> = match whole(answers) {
        Ok(answers) => answers,
        Err(refused) => return Ok(refused),
    };
    let nobody = || Problem::new(Code::StorageUnavailable, "no partition responded; retry the request");
    let mut answer = acted(answers.into_values()).ok_or_else(nobody)?;
    if let Some(preview) = &mut answer.dry_run
        && preview.changes()
        && preview.act.known() == Some(ActKind::Retire)
    {
        preview.means = means_of_retiring(&answer.name, preview.affected);
    }
    together(&answer, store)
}

/// How all coordinators are together. It is for people whom something worries: what is missing is said, and the rest is shown.
pub(super) async fn overview(frontend: &Frontend, call: &Call) -> Result<Response, Problem> {
    let (doors, seen) = (frontend.doors(), frontend.doors().seen());
    // One partition of each other coordinator that has any.
    let (mut others, mut unserved) = (BTreeMap::new(), Vec::new());
    for (partition, door) in doors.all() {
        let place = seen.as_ref().map_or(Place::Nowhere, |seen| seen.view.place(partition, seen.node));
        match (door, place) {
            (Door::Open(_), _) => {}
            (Door::Away, Place::There(owner)) => {
                others.entry(owner.url).or_insert(partition);
            }
            _ => unserved.push(partition.to_string()),
        }
    }
    let asked = ask(frontend, others.values().map(|partition| (*partition, call.clone())));
    let own = monitoring::overview(frontend).await;
    let answers = until(asked, Instant::now() + LATE, |_| None).await;
    let mut all = vec![own];
    let mut warnings = Vec::new();
    for (url, partition) in others {
        match answers.get(&partition).and_then(|told| told.parse::<OverviewAnswer>()) {
            Some(answer) => all.push(answer),
            None => warnings.push(missing_peer(frontend, &url, answers.get(&partition))),
        }
    }
    if !unserved.is_empty() {
        warnings.push(format!("partitions without a serving coordinator: {}", unserved.join(", ")));
    }
    let mut answer = add_up(all).unwrap_or_else(|| OverviewAnswer::new(String::new(), 0));
    answer.ready &= warnings.is_empty();
    answer.warnings.extend(warnings);
    // Every coordinator reports the problems of the etcd that they share.
    let mut reported = BTreeSet::new();
    answer.warnings.retain(|warning| reported.insert(warning.clone()));
    together(&answer, stores(&answers).or_else(|| call.local_store(frontend)))
}

fn missing_peer(frontend: &Frontend, url: &str, response: Option<&Told>) -> String {
    let returned = || serde_json::from_slice::<Problem>(&response?.body).ok().map(|problem| problem.detail);
    let cause = frontend.relay().and_then(|relay| relay.failure(url)).or_else(returned);
    format!("the totals exclude the coordinator at {url}: {}", cause.as_deref().unwrap_or("it is not responding"))
}
