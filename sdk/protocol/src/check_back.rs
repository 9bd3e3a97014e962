//! Check-back (Pulsar's PIP-31): the settings and results that requests and responses share.
//!
//! If a transaction stays PREPARED, the process that prepared it may have died. The coordinator then requests the
//! outcome from a named group of processes, which can look it up, for example in their own database. One such request
//! is a *check*. Any member of the group can respond with a `Verdict`.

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
    /// Returns the count as a number.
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
    /// The group that receives checks. Groups and participants share one namespace.
    pub group: ParticipantName,
    /// How long after `prepare`, and after each start of the coordinator, the first check is due; 6000 when absent.
    #[serde(default = "default_after_ms", deserialize_with = "after_ms_or_default")]
    pub after_ms: TimeoutMs,
    /// The interval before a delivered check is due again; 30000 when absent.
    #[serde(default = "default_every_ms", deserialize_with = "every_ms_or_default")]
    pub every_ms: TimeoutMs,
    /// The number of UNKNOWN verdicts that abort the transaction; unlimited when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_checks: Option<CheckCount>,
}

impl CheckBack {
    /// Creates settings with the default intervals, and no limit on the number of checks.
    pub const fn new(group: ParticipantName) -> Self {
        Self { group, after_ms: default_after_ms(), every_ms: default_every_ms(), max_checks: None }
    }
}

const fn default_after_ms() -> TimeoutMs {
    TimeoutMs::DEFAULT_CHECK_DELAY
}

const fn default_every_ms() -> TimeoutMs {
    TimeoutMs::DEFAULT_CHECK_INTERVAL
}

/// Deserializes `afterMs`. Serde's `default` covers an absent field, but not `null`.
fn after_ms_or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TimeoutMs, D::Error> {
    Option::deserialize(deserializer).map(|given| given.unwrap_or(default_after_ms()))
}

fn every_ms_or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TimeoutMs, D::Error> {
    Option::deserialize(deserializer).map(|given| given.unwrap_or(default_every_ms()))
}

/// The result of a check: the outcome of the sender's local transaction, such as one in its own database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Verdict {
    /// The local transaction committed.
    Commit,
    /// The local transaction was rolled back and can never commit. Finding no trace of it is not enough, because it may
    /// still be running.
    Abort,
    /// The local transaction may still be running, or its outcome cannot be looked up at the moment.
    Unknown,
}

impl Verdict {
    /// Returns the verdict's wire name.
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

    /// Parses the `checkBack` field of a `prepare` request. The error is the problem's detail.
    fn parse_settings(check_back: &str) -> Result<CheckBack, String> {
        let body = format!(r#"{{"checkBack":{check_back}}}"#);
        decode_body::<PrepareRequest>(body.as_bytes()).map(|body| body.check_back.unwrap()).map_err(|p| p.detail)
    }

    #[test]
    fn absent_or_null_settings_use_the_defaults() {
        let defaults = CheckBack::new("g".parse().unwrap());
        assert_eq!(
            (defaults.after_ms.as_millis(), defaults.every_ms.as_millis(), defaults.max_checks),
            (6000, 30_000, None)
        );
        for text in [r#"{"group":"g"}"#, r#"{"group":"g","afterMs":null,"everyMs":null,"maxChecks":null}"#] {
            assert_eq!(parse_settings(text).as_ref(), Ok(&defaults));
        }
        let given = parse_settings(r#"{"group":"g","afterMs":1,"everyMs":604800000,"maxChecks":10000}"#).unwrap();
        let given = (given.after_ms.as_millis(), given.every_ms.as_millis(), given.max_checks.map(u64::from));
        assert_eq!(given, (1, 604_800_000, Some(10_000)));
    }

    #[test]
    fn error_names_the_field_and_its_limits() {
        for (text, detail) in [
            ("{}", "checkBack: missing field `group`"),
            (r#"{"group":"a b"}"#, "checkBack.group: must be 1..=200"),
            (r#"{"group":"g","afterMs":0}"#, "checkBack.afterMs: must be 1..=604800000"),
            (r#"{"group":"g","everyMs":604800001}"#, "checkBack.everyMs: must be 1..=604800000"),
            (r#"{"group":"g","maxChecks":0}"#, "checkBack.maxChecks: must be 1..=10000"),
            (r#"{"group":"g","maxChecks":10001}"#, "checkBack.maxChecks: must be 1..=10000"),
            (r#"{"group":"g","often":true}"#, "checkBack.often: unknown field"),
        ] {
            let error = parse_settings(text).unwrap_err();
            assert!(error.starts_with(detail), "{text}: {error}");
        }
    }

    #[test]
    fn unknown_result_requires_the_check_number() {
        let parse = |body: &str| decode_body::<CheckRequest>(body.as_bytes()).map_err(|problem| problem.detail);
        assert!(parse(r#"{"group":"g","answer":"COMMIT"}"#).is_ok());
        assert!(parse(r#"{"group":"g","answer":"UNKNOWN","number":1,"by":"host:7"}"#).is_ok());
        assert!(parse(r#"{"group":"g","answer":"UNKNOWN"}"#).unwrap_err().starts_with("number: missing"));
        assert!(parse(r#"{"group":"g","answer":"PERHAPS"}"#).unwrap_err().starts_with("answer: unknown variant"));
    }
}
