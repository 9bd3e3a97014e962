//! Patterns of names, and sets of them that can be walked in the order of names.

use std::{fmt, ops::Bound, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::ids::{ClientName, IdError};

/// What may end a prefix. Without one `orders*` would take `orders2`, which is somebody else's.
const SEPARATORS: [char; 6] = ['.', '_', ':', '@', '~', '-'];

/// Sorted before a name with the same text, which it covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Kind {
    Prefix,
    Name,
}

/// The scope of a permission: one name, a prefix ending in a separator (`orders.*`), or all names (`*`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NamePattern {
    text: String,
    kind: Kind,
}

impl NamePattern {
    /// Every name.
    pub const fn all() -> Self {
        Self { text: String::new(), kind: Kind::Prefix }
    }

    /// Whether the pattern matches `name`.
    pub fn covers(&self, name: &str) -> bool {
        match self.kind {
            Kind::Prefix => name.starts_with(&self.text),
            Kind::Name => name == self.text,
        }
    }

    /// Whether every name that begins so is one of them.
    fn covers_prefix(&self, prefix: &str) -> bool {
        self.kind == Kind::Prefix && prefix.starts_with(&self.text)
    }

    fn covers_all_of(&self, other: &Self) -> bool {
        match other.kind {
            Kind::Prefix => self.covers_prefix(&other.text),
            Kind::Name => self.covers(&other.text),
        }
    }
}

impl FromStr for NamePattern {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (name, kind) = match text.strip_suffix('*') {
            Some("") => return Ok(Self::all()),
            Some(prefix) if prefix.ends_with(SEPARATORS) => (prefix, Kind::Prefix),
            Some(_) => return Err(IdError::NamePattern),
            None => (text, Kind::Name),
        };
        // A prefix that no name can begin with would be a right over nothing.
        let name: ClientName = name.parse().map_err(|_| IdError::NamePattern)?;
        Ok(Self { text: name.into(), kind })
    }
}

impl TryFrom<String> for NamePattern {
    type Error = IdError;
    fn try_from(text: String) -> Result<Self, IdError> {
        text.parse()
    }
}

impl From<NamePattern> for String {
    fn from(pattern: NamePattern) -> Self {
        pattern.to_string()
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        f.write_str(if self.kind == Kind::Prefix { "*" } else { "" })
    }
}

impl fmt::Debug for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// The union of several patterns, empty by default. Patterns are kept sorted and disjoint so that a listing can skip
/// from one range of names to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameSet(Arc<[NamePattern]>);

impl FromIterator<NamePattern> for NameSet {
    fn from_iter<I: IntoIterator<Item = NamePattern>>(patterns: I) -> Self {
        let mut sorted: Vec<_> = patterns.into_iter().collect();
        sorted.sort_unstable();
        // What a prefix covers follows it at once.
        sorted.dedup_by(|next, kept| kept.covers_all_of(next));
        Self(sorted.into())
    }
}

impl NameSet {
    /// Every name.
    pub fn all() -> Self {
        Self::from_iter([NamePattern::all()])
    }

    /// Whether the set matches no name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The patterns, sorted by name.
    pub fn patterns(&self) -> &[NamePattern] {
        &self.0
    }

    /// Whether the set contains `name`.
    pub fn covers(&self, name: &str) -> bool {
        self.last_until(name).1.is_some_and(|last| last.covers(name))
    }

    /// Whether the set contains every name that starts with `prefix`.
    pub fn covers_prefix(&self, prefix: &str) -> bool {
        self.last_until(prefix).1.is_some_and(|last| last.covers_prefix(prefix))
    }

    /// The `visible` field for a listing of `prefix` filtered to this set; `None` if the filter hides nothing.
    pub fn visible_patterns(&self, prefix: &str) -> Option<Vec<String>> {
        (!self.covers_prefix(prefix)).then(|| self.0.iter().map(ToString::to_string).collect())
    }

    /// Advances a scan from `from` to the first position that may be in the set; `None` after the last range.
    pub fn seek<'a>(&'a self, from: Bound<&'a str>) -> Option<Bound<&'a str>> {
        let (place, is_behind) = match from {
            Bound::Unbounded => ("", false),
            Bound::Included(place) => (place, false),
            Bound::Excluded(place) => (place, true),
        };
        let (next, last) = self.last_until(place);
        if last.is_some_and(|last| last.covers(place) && (last.kind == Kind::Prefix || !is_behind)) {
            return Some(from);
        }
        self.0.get(next).map(|pattern| Bound::Included(pattern.text.as_str()))
    }

    /// The only pattern that may cover what stands here, and the index of the one behind it.
    fn last_until(&self, place: &str) -> (usize, Option<&NamePattern>) {
        let next = self.0.partition_point(|pattern| pattern.text.as_str() <= place);
        (next, next.checked_sub(1).and_then(|last| self.0.get(last)))
    }
}
