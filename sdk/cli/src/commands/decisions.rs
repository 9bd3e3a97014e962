//! `ratify decisions`: lists the commits and aborts that a participant has not yet applied and acknowledged. A
//! *participant* is a system, such as a sink, that stages data for a transaction.
//!
//! The command filters the list of unfinished transactions. It does not poll for decisions as the participant does,
//! because the coordinator would record that poll as a sign that the participant is alive.

use std::time::Duration;

use ratified_protocol::{ParticipantName, StuckItem};
use ratified_runtime::CoordinatorApi;

use super::stuck;
use crate::{failure::Failure, listing::format_list, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    participant: &ParticipantName,
    limit: u32,
) -> Result<(), Failure> {
    let waits_for_participant = |item: &StuckItem| item.waits_for.participants.contains(participant);
    // With a minimum age of zero and no client prefix, the list of stuck transactions has every unfinished one.
    let list = stuck::fetch(api, limit, Duration::ZERO, None, waits_for_participant).await?;
    printer.print(&list, |list| format_list(list, &format!("{participant} has nothing to apply"), stuck::table))
}
