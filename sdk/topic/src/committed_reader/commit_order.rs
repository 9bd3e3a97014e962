//! The messages of one committed transaction, frame by frame.

use std::collections::VecDeque;

use ratified_protocol::{ClientName, TxnId};

use crate::frame::{Damaged, Frame, Item, Message, Place, Position, Prepared, TxnMarker};

/// See the module. Only what the transaction's list names is told, and all of it.
#[derive(Debug)]
pub(crate) struct TxnDelivery {
    pub(crate) client: ClientName,
    pub(crate) txn_id: TxnId,
    prepared: Place,
    /// Known once the frame with the list was read.
    list: Option<List>,
}

#[derive(Debug)]
struct List {
    frames: VecDeque<Position>,
    chunks: u32,
    messages: u64,
    told_chunks: u32,
    told_messages: u64,
}

impl TxnDelivery {
    /// Of the transaction that this ends.
    ///
    /// # Errors
    /// It was committed without having been prepared, which no writer does.
    pub(crate) fn new(client: ClientName, end: &TxnMarker) -> Result<Self, Damaged> {
        Ok(Self { client, txn_id: end.txn_id, prepared: end.prepare_record_position()?, list: None })
    }

    /// The next frames that are needed, at most so many.
    pub(crate) fn needed_frames(&self, most: usize) -> Vec<Position> {
        match &self.list {
            None => vec![self.prepared.at],
            Some(list) => list.frames.iter().take(most).copied().collect(),
        }
    }

    /// The first of them.
    pub(crate) fn next_needed_frame(&self) -> Option<Position> {
        match &self.list {
            None => Some(self.prepared.at),
            Some(list) => list.frames.front().copied(),
        }
    }

    /// Takes that frame. The messages that are in it, once the list is known.
    ///
    /// # Errors
    /// The frame does not hold what the list says.
    pub(crate) fn extract_messages(&mut self, frame: Frame) -> Result<Vec<Message>, Damaged> {
        let Some(list) = &mut self.list else {
            self.list = Some(self.list_in(&frame)?);
            return Ok(Vec::new());
        };
        let Some(at) = list.frames.pop_front() else { return Ok(Vec::new()) };
        let mut messages = Vec::new();
        for item in frame.items {
            let Item::Data(data) = item else { continue };
            if data.txn_id != self.txn_id {
                continue;
            }
            if data.index != list.told_chunks {
                let (txn_id, expected, found) = (self.txn_id, list.told_chunks, data.index);
                return Err(
                    Damaged::new(format!("part {expected} of {txn_id} is missing: there is part {found}")).at(at)
                );
            }
            list.told_chunks = list.told_chunks.saturating_add(1);
            messages.extend(data.messages);
        }
        list.told_messages = list.told_messages.saturating_add(messages.len() as u64);
        if list.frames.is_empty() && (list.told_chunks, list.told_messages) != (list.chunks, list.messages) {
            let (txn_id, expected, found) = (self.txn_id, list.messages, list.told_messages);
            return Err(Damaged::new(format!("{txn_id} has {found} messages, and was prepared with {expected}")).at(at));
        }
        Ok(messages)
    }

    fn list_in(&self, frame: &Frame) -> Result<List, Damaged> {
        let (prepared, frames) = read_prepare_record(frame, self.prepared, self.txn_id)?;
        let (chunks, messages) = (prepared.chunks, prepared.messages);
        Ok(List { frames: frames.into(), chunks, messages, told_chunks: 0, told_messages: 0 })
    }
}

/// What the frame at this place lists for a transaction, and the frames that hold it.
///
/// # Errors
/// There is no such list.
pub(crate) fn read_prepare_record(
    frame: &Frame,
    place: Place,
    txn_id: TxnId,
) -> Result<(&Prepared, Vec<Position>), Damaged> {
    let item = usize::try_from(place.item).ok().and_then(|item| frame.items.get(item));
    match item {
        Some(Item::Prepared(prepared)) if prepared.txn_id == txn_id => {
            let frames = prepared.frames(place.at);
            Ok((prepared, frames.ok_or_else(|| Damaged::new("its list of frames is wrong").at(place.at))?))
        }
        _ => Err(Damaged::new(format!("the list of {txn_id} is not there")).at(place.at)),
    }
}
