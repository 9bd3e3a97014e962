//! Extends a reader's schema by what a newer version adds. Its own fields keep their names, defaults and units.
//!
//! `Readers::adopt` calls this. A schema is a table of nodes, and each `usize` here is an index into one. The newer
//! version's nodes are appended to the reader's table, so a node is added by referring to its index.

use std::{collections::HashSet, mem::discriminant};

use super::{
    Schema,
    logical::Logical,
    resolve::match_fields,
    schema::{Field, Integer, Name, Node},
};

impl Schema {
    /// `None` if the newer version adds nothing, and drops no column.
    pub(super) fn extended(&self, newer: &Self) -> Option<Self> {
        let offset = self.nodes.len();
        let mut merged = self.clone();
        merged.nodes.extend(newer.nodes.iter().cloned().map(|node| shifted(node, offset)));
        let before = merged.nodes.clone();
        merged.merge(self.root, newer.root + offset, &mut HashSet::new());
        (merged.nodes != before).then_some(merged)
    }

    /// Gives the times below the node `own` the units that the same fields have below `model` in `earlier`. One Rust
    /// type may read both.
    pub(super) fn take_units(&mut self, own: usize, earlier: &Self, model: usize) {
        let mut seen = HashSet::new();
        let mut pending = vec![(own, model)];
        while let Some((own, model)) = pending.pop() {
            match self.nodes.get_mut(own).zip(earlier.nodes.get(model)).filter(|_| seen.insert((own, model))) {
                Some((Node::Union(branches), _)) => pending.extend(branches.iter().map(|branch| (*branch, model))),
                Some((_, Node::Union(branches))) => pending.extend(branches.iter().map(|branch| (own, *branch))),
                Some((Node::Array(a), Node::Array(b)) | (Node::Map(a), Node::Map(b))) => pending.push((*a, *b)),
                Some((Node::Record(_, fields), Node::Record(_, known))) => {
                    let nodes = |(field, pair): (&Field, Option<usize>)| Some((field.node, known.get(pair?)?.node));
                    pending.extend(fields.iter().zip(match_fields(fields, known)).filter_map(nodes));
                }
                // `units_beside` is `Some` if both are times that count from the same origin.
                Some((Node::Integer(own), Node::Integer(model))) if own.logical.units_beside(model.unit).is_some() => {
                    own.unit = model.unit;
                }
                _ => {}
            }
        }
    }

    /// Adds to the node `own` what the node `newer` has beyond it. `seen` ends the recursion of a recursive record.
    fn merge(&mut self, own: usize, newer: usize, seen: &mut HashSet<(usize, usize)>) {
        let Some((mut node, added)) = self.nodes.get(own).cloned().zip(self.nodes.get(newer).cloned()) else { return };
        if own == newer || !seen.insert((own, newer)) {
            return;
        }
        // The pairs of an own and a newer node to merge next.
        let mut children = Vec::new();
        match (&mut node, added) {
            (Node::Union(branches), Node::Union(added)) => children = self.merge_branches(own, branches, &added),
            (Node::Union(branches), _) => children = self.merge_branches(own, branches, &[newer]),
            (node, Node::Union(added)) => children.extend(self.branch_for(node, &added).map(|branch| (own, branch))),
            (Node::Record(name, fields), Node::Record(_, added)) => children = merge_fields(name, fields, added),
            (Node::Enum(_, symbols), Node::Enum(_, mut added)) => {
                added.all.retain(|symbol| !symbols.all.contains(symbol));
                symbols.all.append(&mut added.all);
            }
            (Node::Array(a), Node::Array(b)) | (Node::Map(a), Node::Map(b)) => children.push((*a, b)),
            (Node::Integer(integer), Node::Integer(added)) if integer.logical == Logical::None => {
                *integer = Integer { is_long: integer.is_long, ..added };
            }
            _ => {}
        }
        self.nodes.splice(own..=own, [node]);
        children.into_iter().for_each(|(own, newer)| self.merge(own, newer, seen));
    }

    /// Appends the types that the union lacks to its `branches`. Returns the pairs of branches that both versions have.
    fn merge_branches(&mut self, union: usize, branches: &mut Vec<usize>, newer: &[usize]) -> Vec<(usize, usize)> {
        let mut common = Vec::new();
        for &added in newer {
            let branch = self.nodes.get(added).and_then(|node| self.branch_for(node, branches));
            let kind = |index: usize| self.nodes.get(index).map(discriminant);
            if let Some(branch) = branch.filter(|branch| kind(*branch) == kind(added)) {
                common.push((branch, added));
            } else {
                let earlier = self.clone();
                self.take_units(added, &earlier, union);
                branches.push(added);
            }
        }
        common
    }
}

/// Appends the fields that a record lacks, and new names as aliases. Returns the node pairs of the common fields.
fn merge_fields(record: &Name, fields: &mut Vec<Field>, newer: Vec<Field>) -> Vec<(usize, usize)> {
    // In a Kafka Connect struct, a column that only one version has is transient: a `Value` gets no default for it.
    let counterparts = match_fields(&newer, fields);
    for (index, field) in fields.iter_mut().enumerate() {
        field.is_transient |= record.is_connect && !counterparts.contains(&Some(index));
    }
    let mut common = Vec::new();
    for (counterpart, added) in counterparts.into_iter().zip(newer) {
        let Some(field) = counterpart.and_then(|index| fields.get_mut(index)) else {
            fields.push(Field { is_transient: record.is_connect, ..added });
            continue;
        };
        common.push((field.node, added.node));
        if field.name != added.name && !field.aliases.contains(&added.name) {
            field.aliases.push(added.name);
        }
    }
    common
}

fn shifted(mut node: Node, offset: usize) -> Node {
    match &mut node {
        Node::Array(item) | Node::Map(item) => *item += offset,
        Node::Union(branches) => branches.iter_mut().for_each(|branch| *branch += offset),
        Node::Record(_, fields) => fields.iter_mut().for_each(|field| field.node += offset),
        _ => {}
    }
    node
}
