//! The job commands `accept` (`Relocate::PastLoss`), `seek` and `reset` for a change capture source. A position with
//! the default LSN precedes the first snapshot. A *gap* is changes that the source can no longer send. A *token* is the
//! digest that identifies a change which stops the job until an operator accepts it.

use ratified_runtime::{
    Cause,
    job::{Read, Relocate, Relocation},
};

use super::{
    CdcPosition, Lsn, gap,
    known::Known,
    memory::Memory,
    publication::Control,
    settings::Settings,
    slot::{self, Slot},
    stream::{IfSlotBusy, Stream},
    tokens::{self, Unaccepted},
};

const REHEARSAL_BATCH: usize = 1000;

/// `None` if the position stays.
type Move = Option<Relocation<CdcPosition>>;

pub(super) async fn relocate(settings: &Settings, request: &Relocate, committed: &CdcPosition) -> Result<Move, Cause> {
    match request {
        Relocate::PastLoss if committed.lsn == Lsn::default() => claim_slot_before_snapshot(settings, committed).await,
        Relocate::PastLoss => accept_change(settings, committed).await,
        Relocate::PastFailure => Ok(None), // `skip` asks to pass an unreadable file or message, and a slot has none.
        _ => Err(Cause::new(
            "change capture cannot seek: the slot has discarded earlier changes, and later ones depend on those that a \
             seek would skip. To add a new snapshot to the output, use `reset`",
        )),
    }
}

/// Adds the token of the change that stops the job to its position.
async fn accept_change(settings: &Settings, committed: &CdcPosition) -> Result<Move, Cause> {
    let Err(error) = rehearse(settings, committed).await else { return Ok(None) };
    // A mirror must equal its source, and unlike a log of changes it can be loaded again, so a gap makes it start over.
    if gap::is_gap(&error) && !settings.feeds_mirror() {
        return Ok(Some(gap::continuation(settings, committed))); // Continues with a new slot.
    }
    let Some(Unaccepted { token, change, .. }) = error.as_error().downcast_ref() else {
        return Err(gap::explain(error, settings));
    };
    let mut position = committed.clone();
    position.accepted.push(token.clone());
    let rows = if settings.copies_tables { "" } else { ", without sending existing rows again" };
    Ok(Some(Relocation::forward(position, format!("passes this change{rows}: {change}"))))
}

/// Reads up to the present as the job would, and confirms nothing to the slot.
async fn rehearse(settings: &Settings, committed: &CdcPosition) -> Result<(), Cause> {
    let mut settings = settings.clone();
    settings.until_caught_up = true;
    settings.is_rehearsal = true;
    // A mirror follows or copies other changes, so only a removed table needs a token. The catalog alone shows that.
    if settings.feeds_mirror() {
        settings.accepted.extend_from_slice(&committed.accepted);
        let control = Control::open(&settings.publication).await?;
        Slot::read_usable(&control.session, &settings.slot).await?;
        let catalog = control.catalog().await?;
        let known = Known::decode(&committed.tables)?.without_control_tables(&catalog);
        let stop = tokens::removed_from_mirror(&settings, &known, &catalog);
        return stop.map_or(Ok(()), |stop| Err(Cause::new(stop)));
    }
    let mut memory = Memory::default();
    let opened = Box::pin(Stream::open(&settings, committed.clone(), Default::default(), &memory, IfSlotBusy::Wait));
    let mut stream = Box::new(opened.await?);
    while Box::pin(stream.read(REHEARSAL_BATCH, &mut memory)).await? != Read::End {}
    Ok(())
}

async fn claim_slot_before_snapshot(settings: &Settings, committed: &CdcPosition) -> Result<Move, Cause> {
    if committed.slot == settings.slot {
        return Ok(None);
    }
    let control = Control::open(&settings.publication).await?;
    if Slot::await_released(&control.session, settings).await?.is_none() {
        return Ok(None);
    }
    let name = &settings.slot;
    let position = CdcPosition { slot: name.clone(), ..CdcPosition::default() };
    let effect = format!("takes over replication slot {name} for a new snapshot; no other job can resume from it");
    Ok(Some(Relocation::forward(position, effect)))
}

/// Drops the slot if the committed position shows that it is this job's.
pub(super) async fn release(settings: &Settings, committed: &CdcPosition) -> Result<(), Cause> {
    let control = Control::open(&settings.publication).await?;
    let name = &settings.slot;
    let Some(found) = Slot::read(&control.session, name).await? else { return Ok(()) };
    // Another process may still move the slot, so it is checked again once that has ended.
    if is_own(settings, &control, &found, committed).await?
        && let Some(idle) = Slot::await_released(&control.session, settings).await?
        && is_own(settings, &control, &idle, committed).await?
    {
        return slot::remove(&control.session, name).await;
    }
    tracing::warn!(
        slot = name,
        "the replication slot was not dropped, because it may belong to another job; it still retains WAL"
    );
    Ok(())
}

async fn is_own(settings: &Settings, control: &Control, slot: &Slot, committed: &CdcPosition) -> Result<bool, Cause> {
    if committed.slot != settings.slot || !slot.is_suitable {
        return Ok(false);
    }
    // Before its first snapshot, a job commits a slot's name only if that slot is unused or `accept` has taken it over.
    if committed.lsn == Lsn::default() {
        return Ok(true);
    }
    let system: u64 = slot::connect(settings, control).await?.query_one("IDENTIFY_SYSTEM").await?.get(0)?;
    // The job confirms only committed positions, and a slot that was created since starts after them.
    Ok((system, control.server.database) == (committed.system, committed.database) && slot.confirmed <= committed.lsn)
}
