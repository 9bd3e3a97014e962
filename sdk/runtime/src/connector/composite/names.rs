//! The names of a composite's members, and the errors of building a composite.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::connector::Place;

/// The maximum number of members.
pub const MAX_MEMBERS: usize = 16;
/// Longest name of a member, in characters.
pub const MAX_NAME_CHARS: usize = 32;

/// An invalid composite configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CompositeError {
    /// A member's name is invalid.
    #[error("a member's name must be 1..=32 characters of A-Z a-z 0-9 _ -, not {name:?}")]
    Name {
        /// The name as it was given, up to its first 64 characters.
        name: String,
    },
    /// Two members have the same name.
    #[error("two members are named {name}")]
    Twice {
        /// The name.
        name: MemberName,
    },
    /// Two members share a location, and would mistake each other's data for their own.
    #[error(
        "{first} and {second} are both in {place}: give each member its own location, or write both through one sink, \
         such as PostgresSink::routed"
    )]
    SamePlace {
        /// A member.
        first: MemberName,
        /// Another one.
        second: MemberName,
        /// The shared location.
        place: Place,
    },
    /// There are no members, or too many.
    #[error("a composite has 1..={MAX_MEMBERS} members, not {count}")]
    Count {
        /// How many there are.
        count: usize,
    },
}

/// A member's name: 1 to 32 characters of `A-Z a-z 0-9 _ -`. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MemberName(Arc<str>);

impl MemberName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for MemberName {
    type Err = CompositeError;
    fn from_str(text: &str) -> Result<Self, CompositeError> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || b"_-".contains(&b);
        if (1..=MAX_NAME_CHARS).contains(&text.len()) && text.bytes().all(legal) {
            return Ok(Self(Arc::from(text)));
        }
        Err(CompositeError::Name { name: text.chars().take(64).collect() })
    }
}

impl TryFrom<String> for MemberName {
    type Error = CompositeError;
    fn try_from(text: String) -> Result<Self, CompositeError> {
        text.parse()
    }
}

impl From<MemberName> for String {
    fn from(name: MemberName) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_accepted_up_to_its_bounds() {
        let longest = "n".repeat(MAX_NAME_CHARS);
        for (name, is_valid) in
            [("", false), ("a", true), (&longest, true), ("A-z_9", true), ("a.b", false), ("ä", false)]
        {
            assert_eq!(name.parse::<MemberName>().is_ok(), is_valid, "{name:?}");
        }
        assert!("n".repeat(MAX_NAME_CHARS + 1).parse::<MemberName>().is_err());
    }
}
