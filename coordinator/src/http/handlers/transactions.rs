//! Parses the requests of a transaction's lifecycle: begin, register participants, prepare, commit or abort, and
//! acknowledge. `submit.rs` queues the result for the state machine.
//!
//! A transaction belongs to a *client*, which is like a Kafka transactional id. Its *participants* are the services
//! that apply its outcome and then acknowledge it. Below, `...` stands for `/v1/clients/{clientName}/txns/{txnId}`.

use ratified_core::{Request, TxnCall};
use ratified_protocol::{Problem, decode_body};

use crate::http::request::RequestParams;

/// Builds the request that applies `call` to the transaction in the path.
pub(crate) fn txn_request(mut params: RequestParams, call: TxnCall) -> Result<Request, Problem> {
    let txn_id = params.txn_id()?;
    Ok(Request::Txn { client: params.take_client()?, txn_id, call, wait_ms: params.wait_ms })
}

/// `PUT /v1/clients/{clientName}/txns/{txnId}`
pub(crate) fn begin(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Begin(decode_body(body)?))
}

/// `GET /v1/clients/{clientName}/txns/{txnId}`
pub(crate) fn get(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Get)
}

/// `POST .../prepare`
pub(crate) fn prepare(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Prepare(decode_body(body)?))
}

/// `POST .../commit`
pub(crate) fn commit(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Commit(decode_body(body)?))
}

/// `POST .../abort`
pub(crate) fn abort(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::Abort(decode_body(body)?))
}

/// `POST .../keep-alive`
pub(crate) fn keep_alive(params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    txn_request(params, TxnCall::KeepAlive(decode_body(body)?))
}

/// `PUT .../participants/{participant}`
pub(crate) fn register(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let participant = params.take_participant()?;
    txn_request(params, TxnCall::Register(participant, decode_body(body)?))
}

/// `POST .../participants/{participant}/ack`
pub(crate) fn ack(mut params: RequestParams, body: &[u8]) -> Result<Request, Problem> {
    let participant = params.take_participant()?;
    txn_request(params, TxnCall::Ack(participant, decode_body(body)?))
}

/// `GET /v1/txns`
pub(crate) fn list(params: RequestParams, _body: &[u8]) -> Result<Request, Problem> {
    Ok(Request::Txns { filter: params.filter, visible: params.visible, page: params.page })
}
