//! The *actors*: the simulated programs that call the coordinator, each through the real SDK. Each job has two hosts,
//! so that it can fail over from one to the other.
//!
//! | Module | Hosts | Actor |
//! |---|---|---|
//! | [`self_checkpointing_job`] | `split-a`, `split-b` | A job that stores its source position with each commit |
//! | [`engine_job`] | `engine-a`, `engine-b` | A job under a checkpointing engine such as Flink |
//! | [`api_client`] | `ledger` | A client that begins and ends transactions through the API directly |
//! | [`participant`] | `p-0`, `p-1` | Participants in that client's transactions, which poll for decisions |

pub mod api_client;
pub mod engine_job;
pub mod participant;
pub mod self_checkpointing_job;

use ratified_protocol::{ShortText, TimeoutMs};
use ratified_runtime::RuntimeError;

use crate::model::world::Host;

/// Returns the name by which a job's process identifies itself to the coordinator, which is its host's name.
fn owner_name(host: Host) -> ShortText {
    ShortText::try_from(host.to_owned()).expect("a short text")
}

/// Returns the time after which the coordinator aborts an open transaction whose owner has gone silent.
fn transaction_timeout() -> TimeoutMs {
    serde_json::from_value(1500.into()).expect("a timeout")
}

/// Returns only the name of the error's variant, for the trace. The trace must be the same in every run of a random
/// seed, but the error's fields can hold the process id.
fn error_variant_name(error: &RuntimeError) -> String {
    let text = format!("{error:?}");
    text.split([' ', '(', '{']).next().unwrap_or_default().to_owned()
}
