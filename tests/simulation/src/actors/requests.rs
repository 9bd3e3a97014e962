//! Builds the ids, names and requests that actors send.
//!
//! A *client* is a named writer, like a Kafka transactional id. Opening it raises its *epoch*, which fences the
//! previous owner. A *participant* is a system that must apply and acknowledge a transaction's outcome.

use ratified_core::{Request, TxnCall};
use ratified_protocol::{
    AckRequest, BeginRequest, ClientName, CommitRequest, Epoch, EpochRequest, Outcome, ParticipantName, Payload,
    PrepareRequest, TxnId,
};

/// Encodes a number as a transaction id, which is a UUIDv7. The ids sort in the order of their numbers.
pub fn txn_id_from_number(number: u64) -> TxnId {
    // The number's upper six bytes become the UUID's timestamp, and its lower two become the UUID's last bytes.
    let mut bytes = [0; 16];
    bytes[..6].copy_from_slice(&number.to_be_bytes()[..6]);
    // These are the UUID's version and variant.
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    bytes[14..].copy_from_slice(&number.to_be_bytes()[6..]);
    TxnId::from_bytes(bytes).unwrap()
}

/// Returns the number that [`txn_id_from_number`] encoded in an id.
pub fn txn_number(id: TxnId) -> u64 {
    let bytes = id.as_bytes();
    let mut number = [0; 8];
    number[..6].copy_from_slice(&bytes[..6]);
    number[6..].copy_from_slice(&bytes[14..]);
    u64::from_be_bytes(number)
}

/// Parses a client name.
///
/// # Panics
/// Panics if the name is invalid.
pub fn client_name(text: &str) -> ClientName {
    text.parse().unwrap()
}

/// Parses a participant name.
///
/// # Panics
/// Panics if the name is invalid.
pub fn participant_name(text: &str) -> ParticipantName {
    text.parse().unwrap()
}

/// Wraps a call on one transaction in a request that does not long-poll.
pub fn txn_request(client: &ClientName, txn_id: TxnId, call: TxnCall) -> Request {
    Request::Txn { client: client.clone(), txn_id, call, wait_ms: 0 }
}

/// Builds a `begin` call. Each of the `participants` must later acknowledge the outcome.
///
/// # Panics
/// Panics if an argument is outside the protocol's limits.
pub fn begin(epoch: Epoch, timeout_ms: u64, require_prepare: bool, participants: Vec<ParticipantName>) -> TxnCall {
    TxnCall::Begin(BeginRequest {
        epoch: Some(epoch),
        timeout_ms: timeout_ms.try_into().unwrap(),
        require_prepare,
        participants: participants.try_into().unwrap(),
        labels: Default::default(),
    })
}

/// Builds a `prepare` call for a checkpoint. If `timeout_ms` is `None`, the prepared transaction never times out.
///
/// # Panics
/// Panics if an argument is outside the protocol's limits.
pub fn prepare(epoch: Epoch, checkpoint: u64, payload: Payload, timeout_ms: Option<u64>) -> TxnCall {
    TxnCall::Prepare(PrepareRequest {
        epoch: Some(epoch),
        checkpoint_id: Some(ratified_protocol::CheckpointId::new(checkpoint)),
        payload: Some(payload),
        prepared_timeout_ms: timeout_ms.map(|ms| ms.try_into().unwrap()),
        check_back: None,
    })
}

/// Builds a `commit` call for a prepared transaction. The epoch is optional, because any process that has restored
/// the transaction from a checkpoint may commit it.
pub fn commit(epoch: Option<Epoch>) -> TxnCall {
    TxnCall::Commit(CommitRequest { epoch, ..CommitRequest::default() })
}

/// Builds an `abort` call.
pub fn abort(epoch: Epoch) -> TxnCall {
    TxnCall::Abort(EpochRequest { epoch: Some(epoch) })
}

/// Builds the `ack` call with which a client's sink confirms that it has applied an outcome. The sink is a
/// participant with the same name as the client.
pub fn ack_as_own_sink(client: &ClientName, outcome: Outcome) -> TxnCall {
    TxnCall::Ack(client.into(), AckRequest { outcome })
}

/// Builds a transaction's handle: the data that another process needs to finish it. The simulated sink needs only
/// the id.
pub fn handle_payload(id: TxnId) -> Payload {
    Payload::new(id.as_bytes().to_vec())
}
