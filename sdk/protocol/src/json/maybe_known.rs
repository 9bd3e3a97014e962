//! Words of answers: a later coordinator may use ones that this version does not know.

use std::{convert::Infallible, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::deserialize_from_str;

/// An enum whose variants are strings on the wire.
pub trait WireEnum: Copy + PartialEq + 'static {
    /// All variants.
    const WORDS: &'static [Self];

    /// The variant's wire name.
    fn word(self) -> &'static str;
}

/// An enum value in a response, which may come from a newer coordinator. Requests accept only known values.
///
/// Handle an unknown value according to the class of the HTTP status.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MaybeKnown<T> {
    /// A value that this release recognizes.
    Known(T),
    /// An unrecognized value, verbatim.
    Unknown(Box<str>),
}

impl<T: WireEnum> MaybeKnown<T> {
    /// The value, if this release recognizes it.
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Known(word) => Some(*word),
            Self::Unknown(_) => None,
        }
    }

    /// The wire name. An unknown value is untrusted text: escape it before display.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Known(word) => word.word(),
            Self::Unknown(word) => word,
        }
    }
}

impl<T> From<T> for MaybeKnown<T> {
    fn from(word: T) -> Self {
        Self::Known(word)
    }
}

impl<T: WireEnum> PartialEq<T> for MaybeKnown<T> {
    fn eq(&self, other: &T) -> bool {
        self.known() == Some(*other)
    }
}

impl<T: WireEnum> fmt::Display for MaybeKnown<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(word) => f.write_str(word.word()),
            Self::Unknown(word) => write!(f, "{}", word.escape_debug()),
        }
    }
}

impl<T: WireEnum> Serialize for MaybeKnown<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de, T: WireEnum> Deserialize<'de> for MaybeKnown<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_from_str(deserializer, |text| {
            let known = T::WORDS.iter().find(|word| word.word() == text);
            Ok::<_, Infallible>(known.map_or_else(|| Self::Unknown(text.into()), |word| Self::Known(*word)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Code, Problem, Txn, TxnState};

    #[test]
    fn a_word_of_a_later_version_is_a_value() {
        let txn: Txn = serde_json::from_str(
            r#"{"clientName":"job.0","txnId":"0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f","state":"SLEEPING",
                "endReason":"WHIM","colour":"blue"}"#,
        )
        .unwrap();
        assert_eq!(txn.state, MaybeKnown::Unknown("SLEEPING".into()));
        assert_eq!((txn.state.known(), txn.state.outcome()), (None, None));
        assert_eq!(txn.end_reason, Some(MaybeKnown::Unknown("WHIM".into())));
        let written = serde_json::to_value(&txn).unwrap();
        assert_eq!((&written["state"], &written["endReason"]), (&"SLEEPING".into(), &"WHIM".into()));
    }

    #[test]
    fn a_code_of_a_later_version_leaves_the_rest_of_the_problem() {
        let text = r#"{"status":409,"code":"MOON_IS_FULL","retryable":false,"final":false,"detail":"wait"}"#;
        let problem: Problem = serde_json::from_str(text).unwrap();
        assert_eq!((problem.code.known(), problem.status, problem.detail.as_str()), (None, 409, "wait"));
        assert_eq!(problem.to_string(), "MOON_IS_FULL: wait");
    }

    #[test]
    fn every_known_word_is_known_also_as_the_key_of_a_map() {
        for state in TxnState::ALL {
            let text = format!("{{\"{state}\":1}}");
            let counts: BTreeMap<MaybeKnown<TxnState>, u64> = serde_json::from_str(&text).unwrap();
            assert_eq!(counts, BTreeMap::from([(state.into(), 1)]));
            assert_eq!(serde_json::to_string(&counts).unwrap(), text);
        }
        for code in Code::ALL {
            assert_eq!(serde_json::from_str::<MaybeKnown<Code>>(&format!("\"{code}\"")).unwrap(), *code);
        }
    }

    #[test]
    fn an_unknown_word_is_shown_escaped() {
        assert_eq!(Told::<Code>::Unknown("A\n\u{1b}[2J".into()).to_string(), "A\\n\\u{1b}[2J");
    }
}
