//! The stored position of a stream.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    connector::author::VersionUpTo,
    job::sources::paged::{
        cursor::{json, shown},
        parts::Part,
    },
};

/// The position of a [`StreamSource`](super::StreamSource).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition<C = String> {
    pub(super) version: VersionUpTo<2>,
    pub(super) cursor: Option<C>,
    /// Counts the pages with records, because a cursor returns when a chain undoes a block.
    pub(super) pages: u64,
    /// Identifies the last page. It is unknown after `start_at` and `seek`.
    pub(super) digest: Option<u64>,
    /// Unread records have this cursor too, or an earlier one. It is stored, because a restart would otherwise skip
    /// them.
    pub(super) is_shared: bool,
    /// The feed has repeated this cursor with other records. It only shows `accept` what has stopped the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_other_records: bool,
    /// Only with `increasing`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) group: Option<Group<C>>,
    /// Only for a sink that splits pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) part: Option<Part>,
}

/// The records that were read at the position's cursor. More may follow.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Group<C> {
    /// The cursor before them.
    pub(super) previous: Option<C>,
    pub(super) records: usize,
    /// The digest of the last one.
    pub(super) last: u64,
}

impl<C> Group<C> {
    pub(super) const fn after(previous: Option<C>) -> Self {
        Self { previous, records: 0, last: 0 }
    }
}

impl<C> StreamPosition<C> {
    pub(super) fn at(cursor: Option<C>) -> Self {
        Self {
            version: VersionUpTo::default(),
            cursor,
            pages: 0,
            digest: None,
            is_shared: false,
            has_other_records: false,
            group: None,
            part: None,
        }
    }

    /// An earlier release would read the whole page again, so a position inside one has version 2.
    pub(super) fn with_part(mut self, part: Option<Part>) -> Self {
        self.version = VersionUpTo::clamped(if part.is_some() { 2 } else { 1 });
        self.part = part;
        self
    }

    /// The cursor after the last page.
    pub const fn cursor(&self) -> Option<&C> {
        self.cursor.as_ref()
    }
}

impl<C: Serialize> fmt::Display for StreamPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(part) = self.part {
            write!(f, "record {} after ", part.records)?;
        }
        match &self.cursor {
            Some(cursor) => write!(f, "cursor {}", shown(&json(cursor))),
            None => f.write_str("the start"),
        }
    }
}

impl<C: fmt::Debug> fmt::Debug for StreamPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamPosition {{ cursor: {}, pages: {} }}", shown(&format!("{:?}", self.cursor)), self.pages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::position::{decode_position, encode_position};

    #[test]
    fn the_stored_form_has_its_optional_fields_only_while_they_are_set() {
        let mut position = StreamPosition::at(Some(5_u8));
        assert_eq!(json(&position), r#"{"version":1,"cursor":5,"pages":0,"digest":null,"is_shared":false}"#);
        position.has_other_records = true;
        position.group = Some(Group { previous: Some(4), records: 2, last: 7 });
        let added = r#""has_other_records":true,"group":{"previous":4,"records":2,"last":7}}"#;
        assert!(json(&position).ends_with(added), "{}", json(&position));
        assert_eq!(decode_position(&encode_position(&position).unwrap()), Ok(position));
    }

    #[test]
    fn the_previous_release_ignores_the_optional_fields() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Released {
            version: crate::connector::author::Version<1>,
            cursor: Option<u8>,
            pages: u64,
            digest: Option<u64>,
            is_shared: bool,
        }
        let position = StreamPosition { has_other_records: true, ..StreamPosition::at(Some(5_u8)) };
        let expected = Released {
            version: crate::connector::author::Version,
            cursor: Some(5),
            pages: 0,
            digest: None,
            is_shared: false,
        };
        assert_eq!(decode_position(&encode_position(&position).unwrap()), Ok(expected));
    }
}
