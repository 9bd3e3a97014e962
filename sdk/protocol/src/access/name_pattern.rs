//! Patterns such as `orders.*`, which select the client and participant names that a permission applies to.

use std::{fmt, ops::Bound, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClientName, IdError},
    json::impl_string_conversions,
};

/// A prefix must end in one of these. Otherwise `orders*` would also match `orders2`, which may belong to another team.
const SEPARATORS: [char; 6] = ['.', '_', ':', '@', '~', '-'];

/// How a pattern matches. The order matters: a prefix sorts before a name with the same text, because it covers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Kind {
    Prefix,
    Name,
}

/// The scope of a permission: one name, a prefix ending in a separator (`orders.*`), or all names (`*`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NamePattern {
    /// The name, or the prefix without its star.
    text: String,
    kind: Kind,
}

impl NamePattern {
    /// Returns the pattern `*`, which matches every name.
    pub const fn all() -> Self {
        Self { text: String::new(), kind: Kind::Prefix }
    }

    /// Returns whether the pattern matches `name`.
    pub fn covers(&self, name: &str) -> bool {
        match self.kind {
            Kind::Prefix => name.starts_with(&self.text),
            Kind::Name => name == self.text,
        }
    }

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
        // A prefix must itself be a valid name. Otherwise the pattern could never match.
        let name: ClientName = name.parse().map_err(|_| IdError::NamePattern)?;
        Ok(Self { text: name.into(), kind })
    }
}

impl_string_conversions!(NamePattern, IdError);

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
        // The patterns that a prefix covers sort directly after it, so one pass removes them all.
        sorted.dedup_by(|next, kept| kept.covers_all_of(next));
        Self(sorted.into())
    }
}

impl NameSet {
    /// Returns the set of all names.
    pub fn all() -> Self {
        Self::from_iter([NamePattern::all()])
    }

    /// Returns whether the set matches no name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the patterns, sorted by name.
    pub fn patterns(&self) -> &[NamePattern] {
        &self.0
    }

    /// Returns whether the set contains `name`.
    pub fn covers(&self, name: &str) -> bool {
        let (candidate, _) = self.locate(name);
        candidate.is_some_and(|pattern| pattern.covers(name))
    }

    /// Returns whether the set contains every name that starts with `prefix`.
    pub fn covers_prefix(&self, prefix: &str) -> bool {
        let (candidate, _) = self.locate(prefix);
        candidate.is_some_and(|pattern| pattern.covers_prefix(prefix))
    }

    /// Returns the patterns as text, or `None` if the set contains every name that starts with `prefix`. A listing that
    /// is filtered to this set returns this as its `visible` field, to warn that items may be hidden.
    pub fn visible_patterns(&self, prefix: &str) -> Option<Vec<String>> {
        (!self.covers_prefix(prefix)).then(|| self.0.iter().map(ToString::to_string).collect())
    }

    /// Advances a scan of sorted names from `from` to the first position that may be in the set. Returns `None` if no
    /// later name is in the set.
    ///
    /// For example, in the set of `a.*` and `c`, a scan at `a.1` stays there, and a scan at `b` jumps to `c`.
    pub fn seek<'a>(&'a self, from: Bound<&'a str>) -> Option<Bound<&'a str>> {
        let (name, is_excluded) = match from {
            Bound::Unbounded => ("", false),
            Bound::Included(name) => (name, false),
            Bound::Excluded(name) => (name, true),
        };
        let (candidate, next_index) = self.locate(name);
        // A prefix may match further names. An exact pattern has no more matches once the scan has passed its name.
        let is_inside_pattern =
            candidate.is_some_and(|pattern| pattern.covers(name) && (pattern.kind == Kind::Prefix || !is_excluded));
        if is_inside_pattern {
            return Some(from);
        }
        self.0.get(next_index).map(|pattern| Bound::Included(pattern.text.as_str()))
    }

    /// Returns the last pattern that sorts at or before `name`, and the index of the first one after `name`. The
    /// patterns are disjoint, so no other pattern can match `name`.
    fn locate(&self, name: &str) -> (Option<&NamePattern>, usize) {
        let next_index = self.0.partition_point(|pattern| pattern.text.as_str() <= name);
        let candidate = next_index.checked_sub(1).and_then(|index| self.0.get(index));
        (candidate, next_index)
    }
}
