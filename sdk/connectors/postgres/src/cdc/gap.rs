//! Changes that the source can no longer send, as after the loss of a slot.

use ratified_runtime::{Cause, job::Relocation};

use super::{CdcPosition, settings::Settings};

/// The remedy for a mirror, and for a position that cannot be read.
pub(super) const START_OVER: &str = "a new snapshot is needed, which has only the rows that the source has now: use \
    `reset`, and run the job with empty target tables";

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Gap(String);

pub(super) fn gap(fact: String) -> Cause {
    Cause::new(Gap(fact))
}

pub(super) fn is_gap(error: &Cause) -> bool {
    error.as_error().is::<Gap>()
}

/// Adds the remedy to a gap. A log of changes cannot be loaded again, so only a mirror starts over.
pub(super) fn explain(error: Cause, settings: &Settings) -> Cause {
    if !is_gap(&error) {
        return error;
    }
    if settings.feeds_mirror() {
        return Cause::new(format!("{error}. Otherwise {START_OVER}"));
    }
    let next = if settings.copies_tables {
        ", and a new snapshot follows"
    } else {
        "; for a new snapshot after them, set copy_tables(true)"
    };
    Cause::lost(format!("{error}. Otherwise the changes after the job's position are lost{next}"))
}

/// The move of `accept`: a new slot, whose changes follow the earlier output.
pub(super) fn continuation(settings: &Settings, committed: &CdcPosition) -> Relocation<CdcPosition> {
    let position = CdcPosition { slot: settings.slot.clone(), follows_gap: true, ..CdcPosition::default() };
    let rows =
        if settings.copies_tables { "sends a truncation and all rows of each table" } else { "sends no existing rows" };
    let effect = format!(
        "gives up the changes from LSN {} until the next run, which replaces replication slot {} and {rows}",
        committed.lsn, settings.slot
    );
    Relocation::forward(position, effect)
}
