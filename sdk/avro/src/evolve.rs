//! Extends a reader's schema by what a newer version adds. Its own fields keep their names, defaults and units.

use std::{collections::HashSet, mem::discriminant};

use super::{
    Schema,
    logical::Logical,
    resolve::pair,
    schema::{Field, Integer, Node},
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

    /// Gives the times of another type the units that an earlier type has in fields of the same names. One Rust type
    /// may read both.
    pub(super) fn take_units(&mut self, own: usize, earlier: &Self, other: usize) {
        let mut seen = HashSet::new();
        let mut pending = vec![(own, other)];
        while let Some((own, other)) = pending.pop() {
            match self.nodes.get_mut(own).zip(earlier.nodes.get(other)).filter(|_| seen.insert((own, other))) {
                Some((Node::Union(branches), _)) => pending.extend(branches.iter().map(|branch| (*branch, other))),
                Some((_, Node::Union(branches))) => pending.extend(branches.iter().map(|branch| (own, *branch))),
                Some((Node::Array(a), Node::Array(b)) | (Node::Map(a), Node::Map(b))) => pending.push((*a, *b)),
                Some((Node::Record(_, fields), Node::Record(_, known))) => {
                    let nodes = |(field, pair): (&Field, Option<usize>)| Some((field.node, known.get(pair?)?.node));
                    pending.extend(fields.iter().zip(pair(fields, known)).filter_map(nodes));
                }
                Some((Node::Integer(own), Node::Integer(other))) if own.logical.units_beside(other.unit).is_some() => {
                    own.unit = other.unit;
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
        let mut children = Vec::new();
        match (&mut node, added) {
            (Node::Union(branches), added) => {
                for index in if let Node::Union(all) = added { all } else { vec![newer] } {
                    let branch = self.nodes.get(index).and_then(|node| self.branch_for(node, branches));
                    let kind = |index: usize| self.nodes.get(index).map(discriminant);
                    if let Some(branch) = branch.filter(|branch| kind(*branch) == kind(index)) {
                        children.push((branch, index));
                        continue;
                    }
                    let earlier = self.clone();
                    self.take_units(index, &earlier, own);
                    branches.push(index);
                }
            }
            (node, Node::Union(branches)) => {
                children.extend(self.branch_for(node, &branches).map(|branch| (own, branch)))
            }
            (Node::Record(name, fields), Node::Record(_, added)) => {
                // A Connect column that only one version has is transient: a `Value` gets no default for it.
                let pairs = pair(&added, fields);
                for (index, field) in fields.iter_mut().enumerate() {
                    field.is_transient |= name.is_connect && !pairs.contains(&Some(index));
                }
                for (pair, added) in pairs.into_iter().zip(added) {
                    let Some(field) = pair.and_then(|index| fields.get_mut(index)) else {
                        fields.push(Field { is_transient: name.is_connect, ..added });
                        continue;
                    };
                    children.push((field.node, added.node));
                    if field.name != added.name && !field.aliases.contains(&added.name) {
                        field.aliases.push(added.name);
                    }
                }
            }
            (Node::Enum(_, symbols), Node::Enum(_, mut added)) => {
                added.all.retain(|symbol| !symbols.all.contains(symbol));
                symbols.all.append(&mut added.all);
            }
            (Node::Array(item), Node::Array(added)) | (Node::Map(item), Node::Map(added)) => {
                children.push((*item, added))
            }
            (Node::Integer(integer), Node::Integer(added)) if integer.logical == Logical::None => {
                *integer = Integer { is_long: integer.is_long, ..added };
            }
            _ => {}
        }
        self.nodes.splice(own..=own, [node]);
        children.into_iter().for_each(|(own, newer)| self.merge(own, newer, seen));
    }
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
