//! Chooses the reader's schema for the messages of one topic.
//!
//! It starts as the topic's newest version, and later versions only add to it. A source stores the ids of those
//! versions with its position, and adopts them again in the same order after a restart.

use std::sync::Arc;

use super::{Schema, schema::Node};

/// One reader's schema for each type of message in a topic.
#[derive(Debug, Clone, Default)]
pub struct Readers {
    ids: Vec<u64>,
    /// Each with the id of the version that it started as.
    schemas: Vec<(u64, Arc<Schema>)>,
}

/// The effect of [`Readers::adopt`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Adoption {
    /// The version is older, or adds nothing.
    Unchanged,
    /// The version is the reader's schema for a new type of message.
    First,
    /// The version has added fields, names or symbols to the schema with this id, or has dropped a column.
    Extended(u64),
}

/// Whether two schemas are versions of one type of message. `is` accepts an equal short name or an alias. Only the
/// alias counts here, because the same short name in another namespace is another type.
fn are_versions(a: &Schema, b: &Schema) -> bool {
    match a.nodes.get(a.root).zip(b.nodes.get(b.root)) {
        Some((Node::Record(a, _), Node::Record(b, _))) => a.full == b.full || (a.short != b.short && a.is(b)),
        Some((Node::Record(..), _) | (_, Node::Record(..))) | None => false,
        Some((a, b)) => std::mem::discriminant(a) == std::mem::discriminant(b),
    }
}

impl Readers {
    /// The versions that make up the schemas, in the order of their adoption.
    pub fn ids(&self) -> &[u64] {
        &self.ids
    }

    /// Whether an id is larger than that of the first version, and so probably newer. A registry reuses the id of a
    /// schema that another subject already has.
    pub fn is_after_first(&self, id: u64) -> bool {
        self.ids.first().is_none_or(|first| id > *first)
    }

    /// Takes a version into account. One that is older than the reader's schema adds nothing to it.
    pub fn adopt(&mut self, id: u64, version: &Schema, is_newer: bool) -> Adoption {
        if self.ids.contains(&id) {
            return Adoption::Unchanged;
        }
        let Some((first, reader)) = self.schemas.iter_mut().find(|(_, reader)| are_versions(reader, version)) else {
            let mut reader = version.clone();
            self.schemas.iter().rev().for_each(|(_, earlier)| reader.take_units(version.root, earlier, earlier.root));
            self.schemas.push((id, Arc::new(reader)));
            self.ids.push(id);
            return Adoption::First;
        };
        let Some(extended) = is_newer.then(|| reader.extended(version)).flatten() else {
            return Adoption::Unchanged;
        };
        *reader = Arc::new(extended);
        self.ids.push(id);
        Adoption::Extended(*first)
    }

    /// The schema to read this writer's messages with.
    pub fn resolve(&self, writer: &Schema) -> Schema {
        let reader = self.schemas.iter().find(|(_, reader)| are_versions(reader, writer));
        reader.map_or_else(|| writer.clone(), |(_, reader)| writer.resolved(reader, false))
    }
}
