//! Copies of a job's state that the table refers to, so that they survive the removal of orphan files.
//!
//! A job without a coordinator keeps its state in the staging directory. If that is inside an Iceberg table, table
//! maintenance takes its files for orphans. `claims.rs` therefore calls `save` after it has written a decision. The
//! staging directory stays authoritative, and a copy is read only once its original is gone.
//!
//! * A *decision* is the claim record by which such a job decides a commit, with its position. Their keys sort by age.
//! * The table's *record* is a copy of the newest decision. An append sets it, or else a table commit of its own.
//! * To *pin* an object of the state store (`state.rs`) is to copy it into the table. That precedes the next record.

use ratified_runtime::{ClientName, SinkError, TxnId, spi::commit_of_decision};

use crate::{
    conflicts::{MAX_ROUNDS, back_off},
    format::{Attempt, Pins, Table},
    memory::SharedPinState,
    settings::Settings,
    staging::{self, head_key},
    target::Target,
};

/// `None` if no cleaner of the table reaches the staging directory.
pub(crate) fn of<'a>(table: &'a dyn Table, settings: &Settings) -> Option<&'a dyn Pins> {
    table.pins().filter(|_| settings.staging_prefix.is_none() && settings.staging_location.is_none())
}

fn record_key(settings: &Settings, client: &ClientName) -> String {
    // No client's name has a slash.
    format!("{}/state", head_key(settings, client))
}

/// The table's record for a decision: its key, a space and its value.
fn record(settings: &Settings, client: &ClientName, key: &str, value: &[u8]) -> (String, String) {
    (record_key(settings, client), format!("{key} {}", String::from_utf8_lossy(value)))
}

/// The key and the value of the decision in the table's record.
pub(crate) fn stored_decision<'a>(
    table: &'a dyn Table,
    settings: &Settings,
    client: &ClientName,
) -> Option<(&'a str, &'a [u8])> {
    let (key, value) = of(table, settings)?.record(&record_key(settings, client))?.split_once(' ')?;
    Some((key, value.as_bytes()))
}

/// The newest decision as a record of the table, if it commits this transaction. The append then stores it.
pub(crate) fn record_for_append(
    target: &Target,
    table: &dyn Table,
    client: &ClientName,
    txn: TxnId,
) -> Option<(String, String)> {
    of(table, &target.settings)?;
    target.memories.with(client, |memory| {
        let (key, value) = memory.own_decision().filter(|(_, value)| commit_of_decision(value) == Some(txn))?;
        Some(record(&target.settings, client, key, value))
    })
}

/// Pins the state store. Also stores this decision in the table, unless the append of its transaction is about to.
pub(crate) async fn save(target: &Target, client: &ClientName, key: &str, value: &[u8]) -> Result<(), SinkError> {
    if target.pin_state.lock().is_unsupported {
        return Ok(());
    }
    match try_save(target, client, key, value).await {
        // The staging directory already has the decision, so the job can run without a copy, unless the table is lost.
        Err(SinkError::Rejected(error)) if !error.is_lost() => {
            target.pin_state.lock().is_unsupported = true;
            tracing::warn!(
                table = %target.format.place(), %error,
                "the table cannot refer to the job's state, so the removal of orphan files would stop the job; exclude \
                 _ratified from it"
            );
            Ok(())
        }
        saved => saved,
    }
}

async fn try_save(target: &Target, client: &ClientName, key: &str, value: &[u8]) -> Result<(), SinkError> {
    let settings = &target.settings;
    let commit = commit_of_decision(value);
    // If this process has staged the transaction, its append will store the decision; see `record_for_append`.
    let append_follows = commit.is_some_and(|txn| target.memories.with(client, |memory| memory.is_prepared(txn)));
    let mut table = target.recent().await?.ok_or_else(|| target.missing())?;
    for round in 0..MAX_ROUNDS {
        let Some(pins) = of(&*table, settings) else { return Ok(()) };
        let stored = stored_decision(&*table, settings, client);
        // A replaced owner must not overwrite its successor's decision.
        let is_newer = stored.is_none_or(|(stored_key, _)| stored_key < key);
        let is_same_commit = stored.and_then(|(_, stored_value)| commit_of_decision(stored_value)) == commit;
        let needs_record = is_newer && !is_same_commit && !append_follows;
        match pin_objects(target, &*table, pins).await? {
            // The table has changed, so the record is left to the next round.
            Some(Attempt::Applied) => {}
            Some(Attempt::Conflict) => back_off(round).await,
            None if !needs_record => return Ok(()),
            None => {
                let (name, text) = record(settings, client, key, value);
                match pins.set_record(&name, &text).await? {
                    // The load refreshes the cached table, from which later calls read the record.
                    Attempt::Applied => return target.find().await.map(drop),
                    Attempt::Conflict => back_off(round).await,
                }
            }
        }
        table = target.load().await?;
    }
    Err(SinkError::indeterminate(format!(
        "{} changed during each of {MAX_ROUNDS} attempts to record the job's state",
        target.format.place()
    )))
}

/// Makes one attempt to copy the new objects. `None` if there are none; a removal waits for the next new object.
async fn pin_objects(target: &Target, table: &dyn Table, pins: &dyn Pins) -> Result<Option<Attempt>, SinkError> {
    // The clients of a sink share its state store. None may decide while another is pinning its objects.
    let _turn = target.commit_lock.lock().await;
    // Set before the listing, so that an object that is written meanwhile clears the flag again.
    if std::mem::replace(&mut target.pin_state.lock().is_pinned, true) {
        return Ok(None);
    }
    let mut guard = UnpinOnDrop(Some(&target.pin_state));
    let deleted = target.pin_state.lock().deleted.clone();
    let group = &target.settings.name;
    let (storage, directory) = staging::state_directory(table.storage(), &target.settings)?;
    let pinned = pins.objects(group).await?;
    let mut added = Vec::new();
    for object in storage.list(&directory).await? {
        let Some(name) = object.location.filename().filter(|name| !pinned.iter().any(|other| other == name)) else {
            continue;
        };
        added.extend(storage.read(&object.location).await?.map(|bytes| (name.to_owned(), bytes)));
    }
    let removed: Vec<_> = pinned.into_iter().filter(|name| deleted.contains(name)).collect();
    let attempt = if added.is_empty() { None } else { Some(pins.replace_objects(group, &removed, added).await?) };
    if attempt == Some(Attempt::Applied) {
        target.pin_state.lock().deleted.retain(|name| !deleted.contains(name));
    }
    if attempt != Some(Attempt::Conflict) {
        guard.0 = None;
    }
    Ok(attempt)
}

/// Unless it is emptied, this makes the next attempt pin the objects again: after a conflict, error or cancellation.
struct UnpinOnDrop<'a>(Option<&'a SharedPinState>);

impl Drop for UnpinOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(state) = self.0 {
            state.lock().is_pinned = false;
        }
    }
}
