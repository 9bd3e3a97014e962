//! Collects the messages of one committed transaction, for a reader in commit order. The commit marker points to the
//! prepare record, so the reader works backwards from it:
//!
//! 1. It fetches the frame with the prepare record.
//! 2. It fetches each listed frame, and extracts the transaction's messages. An unlisted frame is never delivered.
//! 3. It checks the totals against the prepare record. A missing chunk or message is an error.

use std::collections::VecDeque;

use ratified_protocol::{ClientName, TxnId};

use crate::frame::{Damaged, Frame, Item, Message, Place, Position, Prepared, TxnMarker};

#[derive(Debug)]
pub(crate) struct TxnDelivery {
    pub(crate) client: ClientName,
    pub(crate) txn_id: TxnId,
    /// The position of the prepare record's frame, and the record's index in that frame.
    prepare_record: Place,
    progress: Option<Progress>,
}

#[derive(Debug)]
struct Progress {
    remaining_frames: VecDeque<Position>,
    expected_chunks: u32,
    expected_messages: u64,
    extracted_chunks: u32,
    extracted_messages: u64,
}

impl TxnDelivery {
    /// Starts the delivery of the transaction that `marker` commits. Fails if the marker points to no prepare record.
    pub(crate) fn new(client: ClientName, marker: &TxnMarker) -> Result<Self, Damaged> {
        Ok(Self { client, txn_id: marker.txn_id, prepare_record: marker.prepare_record_position()?, progress: None })
    }

    pub(crate) fn needed_frames(&self, max_frames: usize) -> Vec<Position> {
        match &self.progress {
            None => vec![self.prepare_record.at],
            Some(progress) => progress.remaining_frames.iter().take(max_frames).copied().collect(),
        }
    }

    pub(crate) fn next_needed_frame(&self) -> Option<Position> {
        match &self.progress {
            None => Some(self.prepare_record.at),
            Some(progress) => progress.remaining_frames.front().copied(),
        }
    }

    /// Returns the transaction's messages in `frame`, which must be the [next needed one](Self::next_needed_frame).
    /// The first call only reads the prepare record, and returns no messages.
    pub(crate) fn extract_messages(&mut self, frame: Frame) -> Result<Vec<Message>, Damaged> {
        let txn_id = self.txn_id;
        let Some(progress) = &mut self.progress else {
            self.progress = Some(self.initial_progress(&frame)?);
            return Ok(Vec::new());
        };
        let Some(at) = progress.remaining_frames.pop_front() else { return Ok(Vec::new()) };

        // The frame may also hold the chunks of other transactions.
        let mut messages = Vec::new();
        for item in frame.items {
            let Item::Data(data) = item else { continue };
            if data.txn_id != txn_id {
                continue;
            }
            data.check_index(progress.extracted_chunks, at)?;
            progress.extracted_chunks = progress.extracted_chunks.saturating_add(1);
            messages.extend(data.messages);
        }
        progress.extracted_messages = progress.extracted_messages.saturating_add(messages.len() as u64);

        let totals_match = progress.extracted_chunks == progress.expected_chunks
            && progress.extracted_messages == progress.expected_messages;
        if progress.remaining_frames.is_empty() && !totals_match {
            let expected = progress.expected_messages;
            let found = progress.extracted_messages;
            let why = format!("{txn_id} has {found} messages, and was prepared with {expected}");
            return Err(Damaged::new(why).at(at));
        }
        Ok(messages)
    }

    fn initial_progress(&self, frame: &Frame) -> Result<Progress, Damaged> {
        let (prepared, frames) = read_prepare_record(frame, self.prepare_record, self.txn_id)?;
        Ok(Progress {
            remaining_frames: frames.into(),
            expected_chunks: prepared.chunks,
            expected_messages: prepared.messages,
            extracted_chunks: 0,
            extracted_messages: 0,
        })
    }
}

/// Returns the prepare record at `place` in `frame`, and the positions of the frames that it lists.
pub(crate) fn read_prepare_record(
    frame: &Frame,
    place: Place,
    txn_id: TxnId,
) -> Result<(&Prepared, Vec<Position>), Damaged> {
    let item = usize::try_from(place.item).ok().and_then(|index| frame.items.get(index));
    match item {
        // `frames` decodes the listed positions, and adds that of the record's own frame. It fails unless they ascend.
        Some(Item::Prepared(prepared)) if prepared.txn_id == txn_id => match prepared.frames(place.at) {
            Some(frames) => Ok((prepared, frames)),
            None => Err(Damaged::new("its list of frames is wrong").at(place.at)),
        },
        // The error message calls the prepare record a list.
        _ => Err(Damaged::new(format!("the list of {txn_id} is not there")).at(place.at)),
    }
}
