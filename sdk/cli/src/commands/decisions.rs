//! `ratify decisions`.

use std::time::Duration;

use ratified_runtime::{CoordinatorApi, ParticipantName, protocol::StuckItem};

use super::stuck;
use crate::{failure::Failure, listing::more, output::Out};

/// Looks at what is unfinished, and does not ask as the participant does: the coordinator would take it for alive.
pub(crate) async fn decisions(
    api: &CoordinatorApi,
    out: &Out,
    participant: &ParticipantName,
    limit: u32,
) -> Result<(), Failure> {
    let is_for_it = |item: &StuckItem| item.waits_for.participants.contains(participant);
    let list = stuck::find(api, limit, Duration::ZERO, None, is_for_it).await?;
    out.show(&list, |list| match list.items.as_slice() {
        [] => format!("{participant} has nothing to apply\n{}", more(list)),
        items => format!("{}{}", stuck::table(items), more(list)),
    })
}
