//! The request with which a group member reports the result of a check.
//!
//! See [`crate::check_back`] for the mechanism.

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
    /// The verdict.
    pub answer: Verdict,
    /// The check number. Required for UNKNOWN, so that a retry counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The responding instance, for the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<ShortText>,
}

impl CheckRequest {
    /// Refuses an UNKNOWN that does not say which check it answers.
    pub(crate) fn check_number(&self) -> Result<(), Problem> {
        if self.answer == Verdict::Unknown && self.number.is_none() {
            let detail = "number: missing; include the check's number with an UNKNOWN verdict";
            return Err(Problem::new(Code::InvalidArgument, detail));
        }
        Ok(())
    }
}
