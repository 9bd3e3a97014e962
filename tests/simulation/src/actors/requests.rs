//! Builds the ids, names and requests that actors send.

use ratified_core::{Request, TxnCall};
use ratified_protocol::{
    AckRequest, BeginRequest, ClientName, CommitRequest, Epoch, EpochRequest, Outcome, ParticipantName, Payload,
    PrepareRequest, TxnId,
};

/// The id with this number; ids are ordered as their numbers.
///
/// # Panics
/// The number needs more than 60 bits.
pub fn txn_id_from_number(number: u64) -> TxnId {
    let mut bytes = [0; 16];
    bytes[..6].copy_from_slice(&number.to_be_bytes()[..6]);
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    bytes[14..].copy_from_slice(&number.to_be_bytes()[6..]);
    TxnId::from_bytes(bytes).unwrap()
}

/// See [`txn_id_from_number`].
pub fn txn_number(id: TxnId) -> u64 {
    let bytes = id.as_bytes();
    let mut number = [0; 8];
    number[..6].copy_from_slice(&bytes[..6]);
    number[6..].copy_from_slice(&bytes[14..]);
    u64::from_be_bytes(number)
}

/// A client name.
///
/// # Panics
/// The text is none.
pub fn client_name(text: &str) -> ClientName {
    text.parse().unwrap()
}

/// A participant name.
///
/// # Panics
/// The text is none.
pub fn participant_name(text: &str) -> ParticipantName {
    text.parse().unwrap()
}

/// A call about one transaction.
pub fn txn_request(client: &ClientName, txn_id: TxnId, call: TxnCall) -> Request {
    Request::Txn { client: client.clone(), txn_id, call, wait_ms: 0 }
}

/// `begin` by this epoch, with these participants.
///
/// # Panics
/// The bounds of the protocol are broken.
pub fn begin(epoch: Epoch, timeout_ms: u64, require_prepare: bool, participants: Vec<ParticipantName>) -> TxnCall {
    TxnCall::Begin(BeginRequest {
        epoch: Some(epoch),
        timeout_ms: timeout_ms.try_into().unwrap(),
        require_prepare,
        participants: participants.try_into().unwrap(),
        labels: Default::default(),
    })
}

/// `prepare` for a checkpoint.
///
/// # Panics
/// The bounds of the protocol are broken.
pub fn prepare(epoch: Epoch, checkpoint: u64, payload: Payload, timeout_ms: Option<u64>) -> TxnCall {
    TxnCall::Prepare(PrepareRequest {
        epoch: Some(epoch),
        checkpoint_id: Some(ratified_protocol::CheckpointId::new(checkpoint)),
        payload: Some(payload),
        prepared_timeout_ms: timeout_ms.map(|ms| ms.try_into().unwrap()),
        check_back: None,
    })
}

/// `commit` of what is prepared.
pub fn commit(epoch: Option<Epoch>) -> TxnCall {
    TxnCall::Commit(CommitRequest { epoch, ..CommitRequest::default() })
}

/// `abort` by this epoch.
pub fn abort(epoch: Epoch) -> TxnCall {
    TxnCall::Abort(EpochRequest { epoch: Some(epoch) })
}

/// `ack` of an outcome, by the client's own sink.
pub fn ack_as_own_sink(client: &ClientName, outcome: Outcome) -> TxnCall {
    TxnCall::Ack(client.into(), AckRequest { outcome })
}

/// The handle of a transaction: enough for another process to finish it.
pub fn handle_payload(id: TxnId) -> Payload {
    Payload::new(id.as_bytes().to_vec())
}
