//! The request with which a member of a check-back group reports the result of a check.
//!
//! A check requests the outcome of a PREPARED transaction whose owner may have died. The coordinator offers it to the
//! *check-back group* that `prepare` named: processes that can look the outcome up, for example in their own database.
//! A member responds with a *verdict*: COMMIT, ABORT, or UNKNOWN if it cannot tell yet. See [`crate::check_back`].

use serde::{Deserialize, Serialize};

use crate::{
    check_back::Verdict,
    ids::ParticipantName,
    response::{Code, Problem},
    value::ShortText,
};

/// A group member's response to a check. It needs no epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CheckRequest {
    /// The check-back group.
    pub group: ParticipantName,
    /// The result of the check.
    #[serde(rename = "answer")]
    pub verdict: Verdict,
    /// The check number. Required for UNKNOWN, so that a retry counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The name of the group member that responds, for the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<ShortText>,
}

impl CheckRequest {
    /// Rejects an UNKNOWN result without a check number.
    pub(crate) fn check_number(&self) -> Result<(), Problem> {
        if self.verdict == Verdict::Unknown && self.number.is_none() {
            let detail = "number: missing; include the check's number with an UNKNOWN verdict";
            return Err(Problem::new(Code::InvalidArgument, detail));
        }
        Ok(())
    }
}
