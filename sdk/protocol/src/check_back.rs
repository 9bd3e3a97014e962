//! Check-back (PIP-31): the settings and results that requests and responses share.
//!
//! If a transaction stays PREPARED, its owner may have died. The coordinator then offers a check to a named group, and
//! any member of that group can report the outcome.

use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    ids::ParticipantName,
    value::{TimeoutMs, ValueError},
};

/// The upper limit of `maxChecks`.
pub const MAX_CHECKS: u64 = 10_000;

/// The number of UNKNOWN verdicts that abort a transaction, from 1 to 10000.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct CheckCount(u64);

impl CheckCount {
    /// The number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl TryFrom<u64> for CheckCount {
    type Error = ValueError;
    fn try_from(count: u64) -> Result<Self, ValueError> {
        if (1..=MAX_CHECKS).contains(&count) { Ok(Self(count)) } else { Err(ValueError::Checks) }
    }
}

impl From<CheckCount> for u64 {
    fn from(count: CheckCount) -> Self {
        count.0
    }
}

/// The `checkBack` option of `prepare`. Any instance of the group can supply the outcome if the instance that prepared
/// the transaction has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CheckBack {
    /// The group that receives checks. Group names share the participant namespace.
    pub group: ParticipantName,
    /// How long after `prepare`, and after each start of the coordinator, the first check is due; 6000 when absent.
    #[serde(default = "after_ms", deserialize_with = "after_unless_given")]
    pub after_ms: TimeoutMs,
    /// The interval before a delivered check is due again; 30000 when absent.
    #[serde(default = "every_ms", deserialize_with = "every_unless_given")]
    pub every_ms: TimeoutMs,
    /// The number of UNKNOWN verdicts that abort the transaction; unlimited when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_checks: Option<CheckCount>,
}

impl CheckBack {
    /// Checks with this group at the default intervals until the transaction is decided.
    pub const fn new(group: ParticipantName) -> Self {
        Self { group, after_ms: after_ms(), every_ms: every_ms(), max_checks: None }
    }
}

const fn after_ms() -> TimeoutMs {
    TimeoutMs::DEFAULT_CHECK_DELAY
}

const fn every_ms() -> TimeoutMs {
    TimeoutMs::DEFAULT_CHECK_INTERVAL
}

fn after_unless_given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TimeoutMs, D::Error> {
    Option::deserialize(deserializer).map(|given| given.unwrap_or(after_ms()))
}

fn every_unless_given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TimeoutMs, D::Error> {
    Option::deserialize(deserializer).map(|given| given.unwrap_or(every_ms()))
}

/// The outcome of a local transaction, reported in response to a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Verdict {
    /// It was committed.
    Commit,
    /// It was rolled back and can never commit. Finding no trace of it is not enough: it may still be running.
    Abort,
    /// It may still be running, or cannot be looked up now.
    Unknown,
}

impl Verdict {
    /// The verdict's wire name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Commit => "COMMIT",
            Self::Abort => "ABORT",
            Self::Unknown => "UNKNOWN",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CheckRequest, PrepareRequest, decode_body};

    fn terms(check_back: &str) -> Result<CheckBack, String> {
        let body = format!(r#"{{"checkBack":{check_back}}}"#);
        decode_body::<PrepareRequest>(body.as_bytes()).map(|body| body.check_back.unwrap()).map_err(|p| p.detail)
    }

    #[test]
    fn what_is_left_out_or_null_is_as_usual() {
        let usual = CheckBack::new("g".parse().unwrap());
        assert_eq!((usual.after_ms.as_millis(), usual.every_ms.as_millis(), usual.max_checks), (6000, 30_000, None));
        for text in [r#"{"group":"g"}"#, r#"{"group":"g","afterMs":null,"everyMs":null,"maxChecks":null}"#] {
            assert_eq!(terms(text).as_ref(), Ok(&usual));
        }
        let given = terms(r#"{"group":"g","afterMs":1,"everyMs":604800000,"maxChecks":10000}"#).unwrap();
        let given = (given.after_ms.as_millis(), given.every_ms.as_millis(), given.max_checks.map(u64::from));
        assert_eq!(given, (1, 604_800_000, Some(10_000)));
    }

    #[test]
    fn a_refusal_names_the_field_and_its_bounds() {
        for (text, detail) in [
            ("{}", "checkBack: missing field `group`"),
            (r#"{"group":"a b"}"#, "checkBack.group: must be 1..=200"),
            (r#"{"group":"g","afterMs":0}"#, "checkBack.afterMs: must be 1..=604800000"),
            (r#"{"group":"g","everyMs":604800001}"#, "checkBack.everyMs: must be 1..=604800000"),
            (r#"{"group":"g","maxChecks":0}"#, "checkBack.maxChecks: must be 1..=10000"),
            (r#"{"group":"g","maxChecks":10001}"#, "checkBack.maxChecks: must be 1..=10000"),
            (r#"{"group":"g","often":true}"#, "checkBack.often: unknown field"),
        ] {
            let refused = terms(text).unwrap_err();
            assert!(refused.starts_with(detail), "{text}: {refused}");
        }
    }

    #[test]
    fn an_unknown_answer_says_which_check_it_answers() {
        let read = |body: &str| decode_body::<CheckRequest>(body.as_bytes()).map_err(|problem| problem.detail);
        assert!(read(r#"{"group":"g","answer":"COMMIT"}"#).is_ok());
        assert!(read(r#"{"group":"g","answer":"UNKNOWN","number":1,"by":"host:7"}"#).is_ok());
        assert!(read(r#"{"group":"g","answer":"UNKNOWN"}"#).unwrap_err().starts_with("number: missing"));
        assert!(read(r#"{"group":"g","answer":"PERHAPS"}"#).unwrap_err().starts_with("answer: unknown variant"));
    }
}
