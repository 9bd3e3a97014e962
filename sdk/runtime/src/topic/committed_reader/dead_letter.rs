//! Topic messages as dead letters. The content is the payload, and the rest of the message follows the reason.

use bytes::Bytes;
use ratified_protocol::{ClientName, TxnId};
use ratified_topic::{Delivered, Message};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{error::Cause, job::DeadLetter};

/// Cannot occur in the JSON after it, where a quote inside a string is escaped.
const MARKER: &str = "; message {\"client\"";
const LABEL: &str = "; message ";

/// Bytes are encoded as a letter's content is.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    client: ClientName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    txn_id: Option<TxnId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, String)>,
}

pub(super) fn to_dead_letter(record: &Delivered, reason: &str) -> DeadLetter {
    let Delivered { message: Message { key, headers, payload }, client, txn_id } = record;
    let text = |bytes: &Bytes| DeadLetter::new("", bytes, "").content;
    let headers = headers.iter().map(|(name, value)| (name.clone(), text(value))).collect();
    let envelope = Envelope { client: client.clone(), txn_id: *txn_id, key: key.as_ref().map(text), headers };
    DeadLetter::new("", payload, format!("{reason}{LABEL}{}", serde_json::to_string(&envelope).unwrap_or_default()))
}

pub(super) fn from_dead_letter(letter: &DeadLetter) -> Result<Delivered, Cause> {
    let cause = letter.cause();
    let text = cause.rfind(MARKER).and_then(|at| cause.get(at + LABEL.len()..));
    let Some(Envelope { client, txn_id, key, headers }) = text.and_then(|text| serde_json::from_str(text).ok()) else {
        return Err(Cause::new(format!(
            "the dead letter at {:?} does not record the message's sender, key and headers; end its reason with \
             `{LABEL}{}`",
            letter.position,
            json!({"client": "SENDER", "key": "KEY"})
        )));
    };
    let bytes = |content| DeadLetter { content, ..DeadLetter::new("", "", "") }.bytes().map(Bytes::from);
    let headers = headers.into_iter().map(|(name, value)| Ok((name, bytes(value)?))).collect::<Result<_, Cause>>()?;
    let message = Message { key: key.map(bytes).transpose()?, headers, payload: letter.bytes()?.into() };
    Ok(Delivered { message, client, txn_id })
}
