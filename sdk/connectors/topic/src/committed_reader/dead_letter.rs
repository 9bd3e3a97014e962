//! Converts a topic message to a dead letter, and back.
//!
//! A *dead letter* is a rejected record, which a job stores with a reason instead of failing. The `redrive` command
//! later feeds such letters to the job again, so a letter must hold the whole message.
//!
//! The letter's content is the message's payload. The sender, transaction, key and headers are appended to the letter's
//! reason as JSON, for example `too long; message {"client":"shop","key":"order-1"}`.

use bytes::Bytes;
use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{Cause, job::DeadLetter};
use ratified_topic_core::{Delivered, Message};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The separator and the start of the JSON. It cannot occur inside that JSON, because strings escape their quotes.
const ENVELOPE_START: &str = "; message {\"client\"";
const SEPARATOR: &str = "; message ";

/// Everything of a message but its payload. The key and the header values are encoded like a letter's content: as text,
/// or as `base64:...` if they are not valid text.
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

/// Builds the letter. Its position is left empty, for the job to fill in.
pub(super) fn to_dead_letter(record: &Delivered, reason: &str) -> DeadLetter {
    let Delivered { message: Message { key, headers, payload }, client, txn_id } = record;
    // A throwaway letter is built only to reuse its encoding of bytes as text.
    let encode = |bytes: &Bytes| DeadLetter::new("", bytes, "").content;
    let headers = headers.iter().map(|(name, value)| (name.clone(), encode(value))).collect();
    let envelope = Envelope { client: client.clone(), txn_id: *txn_id, key: key.as_ref().map(encode), headers };
    let json = serde_json::to_string(&envelope).unwrap_or_default();
    DeadLetter::new("", payload, format!("{reason}{SEPARATOR}{json}"))
}

pub(super) fn from_dead_letter(letter: &DeadLetter) -> Result<Delivered, Cause> {
    // Find the JSON at the end of the reason. The search runs backwards, in case the reason itself has such text.
    let cause = letter.cause();
    let text = cause.rfind(ENVELOPE_START).and_then(|at| cause.get(at + SEPARATOR.len()..));
    let Some(Envelope { client, txn_id, key, headers }) = text.and_then(|text| serde_json::from_str(text).ok()) else {
        return Err(Cause::new(format!(
            "the dead letter at {:?} does not record the message's sender, key and headers; end its reason with \
             `{SEPARATOR}{}`",
            letter.position,
            json!({"client": "SENDER", "key": "KEY"})
        )));
    };
    // A throwaway letter is built only to reuse its decoding of text to bytes.
    let decode = |content| {
        let mut letter = DeadLetter::new("", "", "");
        letter.content = content;
        letter.bytes().map(Bytes::from)
    };
    let headers = headers.into_iter().map(|(name, value)| Ok((name, decode(value)?))).collect::<Result<_, Cause>>()?;
    let message = Message { key: key.map(decode).transpose()?, headers, payload: letter.bytes()?.into() };
    Ok(Delivered { message, client, txn_id })
}
