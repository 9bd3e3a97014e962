//! Responses to batches, with one result for each operation.

use serde::{Deserialize, Serialize};

use super::{Problem, Txn};

/// The result of one batch item: a transaction or an error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchResult {
    /// The HTTP status that the equivalent single request would return.
    pub status: u16,
    /// The transaction. Present for a 2xx status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn: Option<Txn>,
    /// The error. Present for any other status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

impl BatchResult {
    /// Creates the result of an operation that succeeded.
    pub const fn succeeded(status: u16, txn: Txn) -> Self {
        Self { status, txn: Some(txn), problem: None }
    }

    /// Creates the result of an operation that failed.
    pub const fn rejected(problem: Problem) -> Self {
        Self { status: problem.status, txn: None, problem: Some(problem) }
    }
}

/// The response to a single-client batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BatchResponse {
    /// One result per processed operation, in order.
    pub results: Vec<BatchResult>,
    /// The index of the failed operation that stopped an ordered batch; `null` if none did.
    pub stopped_at: Option<u64>,
}

impl BatchResponse {
    /// Creates the response. `results` must be in the order of the operations.
    pub const fn new(results: Vec<BatchResult>, stopped_at: Option<u64>) -> Self {
        Self { results, stopped_at }
    }
}

/// The response to a multi-client batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ManyResponse {
    /// One result per operation, in order.
    pub results: Vec<BatchResult>,
}

impl ManyResponse {
    /// Creates the response. `results` must be in the order of the operations.
    pub const fn new(results: Vec<BatchResult>) -> Self {
        Self { results }
    }
}
