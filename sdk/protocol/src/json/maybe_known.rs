//! Enum values in responses. A newer coordinator may send a state or an error code that this release does not know.
//! [`MaybeKnown`] keeps such a value as text, so that the rest of the response can still be read.

use std::{convert::Infallible, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::deserialize_from_str;

/// An enum whose variants are strings on the wire.
pub trait WireEnum: Copy + PartialEq + 'static {
    /// All variants.
    const WORDS: &'static [Self];

    /// Returns the variant's wire name.
    fn word(self) -> &'static str;
}

/// Implements `WireEnum` and `Display` for an enum with a method `as_str`. `$all` is the slice of its variants.
macro_rules! impl_wire_enum {
    ($name:ident, $all:expr) => {
        impl $crate::json::WireEnum for $name {
            const WORDS: &'static [Self] = $all;

            fn word(self) -> &'static str {
                self.as_str()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}
pub(crate) use impl_wire_enum;

/// An enum value in a response, which may come from a newer coordinator. Requests accept only known values.
///
/// If a value is unknown, rely on the response's HTTP status instead: 2xx, 4xx or 5xx.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MaybeKnown<T> {
    /// A value that this release recognizes.
    Known(T),
    /// An unrecognized value, verbatim.
    Unknown(Box<str>),
}

impl<T: WireEnum> MaybeKnown<T> {
    /// Returns the value, or `None` if this release does not recognize it.
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Known(variant) => Some(*variant),
            Self::Unknown(_) => None,
        }
    }

    /// Returns the wire name. An unknown value is untrusted text: escape it before display.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Known(variant) => variant.word(),
            Self::Unknown(text) => text,
        }
    }
}

impl<T> From<T> for MaybeKnown<T> {
    fn from(variant: T) -> Self {
        Self::Known(variant)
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
            Self::Known(variant) => f.write_str(variant.word()),
            Self::Unknown(text) => write!(f, "{}", text.escape_debug()),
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
            let value = match T::WORDS.iter().find(|variant| variant.word() == text) {
                Some(variant) => Self::Known(*variant),
                None => Self::Unknown(text.into()),
            };
            Ok::<_, Infallible>(value)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Code, Problem, Txn, TxnState};

    #[test]
    fn unknown_enum_values_round_trip() {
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
    fn problem_with_an_unknown_code_keeps_its_other_fields() {
        let text = r#"{"status":409,"code":"MOON_IS_FULL","retryable":false,"final":false,"detail":"wait"}"#;
        let problem: Problem = serde_json::from_str(text).unwrap();
        assert_eq!((problem.code.known(), problem.status, problem.detail.as_str()), (None, 409, "wait"));
        assert_eq!(problem.to_string(), "MOON_IS_FULL: wait");
    }

    #[test]
    fn known_values_are_recognized_as_values_and_as_map_keys() {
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
    fn unknown_value_is_escaped_for_display() {
        assert_eq!(MaybeKnown::<Code>::Unknown("A\n\u{1b}[2J".into()).to_string(), "A\\n\\u{1b}[2J");
    }
}
