//! Schema resolution. Its result has the layout of the writer's schema and the meaning of the reader's. A schema is a
//! list of nodes that refer to each other by index. An `Unfit` node is an error when it is read.

use std::{collections::HashMap, sync::Arc};

use super::{
    Schema,
    encode::default_datum,
    logical::Logical,
    schema::{Field, Integer, Name, Node, Source, Symbols, Text},
};

impl Schema {
    /// Resolves this writer's schema against a reader's.
    ///
    /// With `is_strict`, a part that the specification cannot resolve is an error when it is read. Otherwise it is
    /// passed on as it was written, and the Rust type decides.
    #[must_use]
    pub fn resolved(&self, reader: &Arc<Self>, is_strict: bool) -> Self {
        let mut resolver =
            Resolver { writer: self, reader, is_strict, nodes: Vec::new(), done: HashMap::new(), lacking: Vec::new() };
        let root = resolver.resolve(self.root, Some(reader.root));
        Self { reader: Some(reader.clone()), lacking: resolver.lacking, ..Self::of(resolver.nodes, root) }
    }

    /// The first of these branches that has the node's type, or else the first that it can be promoted to.
    pub(super) fn branch_for(&self, node: &Node, branches: &[usize]) -> Option<usize> {
        let first = |fits: fn(&Node, &Node) -> bool| {
            branches.iter().copied().find(|branch| self.nodes.get(*branch).is_some_and(|branch| fits(node, branch)))
        };
        first(has_full_name).or_else(|| first(is_same_type)).or_else(|| first(is_promotion))
    }
}

fn has_full_name(writer: &Node, reader: &Node) -> bool {
    match (writer, reader) {
        (Node::Record(a, _), Node::Record(b, _)) | (Node::Enum(a, _), Node::Enum(b, _)) => a.full == b.full,
        _ => false,
    }
}

fn is_same_type(writer: &Node, reader: &Node) -> bool {
    match (writer, reader) {
        (Node::Record(a, _), Node::Record(b, _)) | (Node::Enum(a, _), Node::Enum(b, _)) => a.is(b),
        (Node::Bytes(a, _), Node::Bytes(b, _)) => a == b, // The size of a `fixed`, or `None` for `bytes`.
        (Node::Integer(a), Node::Integer(b)) => a.is_long == b.is_long,
        _ => std::mem::discriminant(writer) == std::mem::discriminant(reader),
    }
}

fn is_promotion(writer: &Node, reader: &Node) -> bool {
    matches!(
        (writer, reader),
        (Node::Integer(_), Node::Integer(Integer { is_long: true, .. }) | Node::Float | Node::Double)
            | (Node::Float, Node::Double)
            | (Node::String(_), Node::Bytes(None, Logical::None))
            | (Node::Bytes(None, _), Node::String(_))
    )
}

/// For each field of `writer`, the index of its counterpart in `reader`. A name takes precedence over an alias.
pub(super) fn match_fields(writer: &[Field], reader: &[Field]) -> Vec<Option<usize>> {
    let mut pairs: Vec<_> = writer.iter().map(|own| reader.iter().position(|field| field.name == own.name)).collect();
    for (at, own) in writer.iter().enumerate() {
        let is_renamed = |(index, field): (usize, &Field)| {
            let is_known = |name: &String| field.name == *name || field.aliases.contains(name);
            own.aliases.iter().chain([&own.name]).any(is_known) && !pairs.contains(&Some(index))
        };
        let renamed = reader.iter().enumerate().position(is_renamed);
        if let Some(unpaired @ None) = pairs.get_mut(at) {
            *unpaired = renamed;
        }
    }
    pairs
}

struct Resolver<'a> {
    writer: &'a Schema,
    reader: &'a Schema,
    is_strict: bool,
    nodes: Vec<Node>,
    /// The result for each pair of nodes, since a record may refer to itself.
    done: HashMap<(usize, Option<usize>), usize>,
    lacking: Vec<String>, // The reader's fields that the writer lacks, and that have no default.
}

impl Resolver<'_> {
    /// Without a reader's node, the writer's is copied.
    fn resolve(&mut self, writer: usize, reader: Option<usize>) -> usize {
        if let Some(index) = self.done.get(&(writer, reader)) {
            return *index;
        }
        let own = self.writer.nodes.get(writer).unwrap_or(&Node::Null);
        let other = reader.and_then(|reader| self.reader.nodes.get(reader));
        if let Some(Node::Union(branches)) = other.filter(|_| !matches!(own, Node::Union(_)))
            && let Some(branch) = self.reader.branch_for(own, branches)
        {
            return self.resolve(writer, Some(branch));
        }
        let index = self.nodes.len();
        self.nodes.push(Node::Null); // Reserves the index, which the children may refer to.
        self.done.insert((writer, reader), index);
        let node = match own {
            Node::Union(branches) => Node::Union(branches.iter().map(|branch| self.resolve(*branch, reader)).collect()),
            _ => self.node(own, other),
        };
        self.nodes.splice(index..=index, [node]);
        index
    }

    fn node(&mut self, writer: &Node, reader: Option<&Node>) -> Node {
        match (writer, reader) {
            // `is_decimal` marks Debezium's record for a number without a fixed scale, whose fields are not matched.
            (Node::Record(own, fields), Some(Node::Record(name, wanted))) if !own.is_decimal => {
                Node::Record(renamed(own, name), self.fields(fields, wanted))
            }
            (Node::Enum(own, symbols), Some(Node::Enum(name, known))) => {
                Node::Enum(renamed(own, name), self.symbols(symbols, known))
            }
            (_, Some(reader)) if self.is_strict && !is_same_type(writer, reader) && !is_promotion(writer, reader) => {
                Node::Unfit(format!("the reader's schema has {reader}, which cannot read {writer}"))
            }
            (Node::Array(item), Some(Node::Array(wanted))) => Node::Array(self.resolve(*item, Some(*wanted))),
            (Node::Map(item), Some(Node::Map(wanted))) => Node::Map(self.resolve(*item, Some(*wanted))),
            (Node::Integer(own), Some(Node::Integer(wanted))) if wanted.logical != Logical::None => {
                // The writer's logical type, if any, describes the datum. A Rust number counts in the reader's unit.
                let annotated = if own.logical == Logical::None { wanted } else { own };
                Node::Integer(Integer { is_long: own.is_long, unit: wanted.unit, ..*annotated })
            }
            (Node::Integer(own), Some(Node::Float | Node::Double)) => {
                Node::Integer(Integer { is_promoted: true, ..*own })
            }
            (Node::String(_), Some(Node::Bytes(None, Logical::None))) => Node::String(Text::Bytes),
            (Node::Bytes(None, Logical::None), Some(Node::String(_))) => Node::Bytes(None, Logical::Text),
            (Node::Array(item), _) => Node::Array(self.resolve(*item, None)),
            (Node::Map(item), _) => Node::Map(self.resolve(*item, None)),
            (Node::Record(name, fields), _) => {
                let copy = |field: &Field| Field { node: self.resolve(field.node, None), ..field.clone() };
                Node::Record(name.clone(), fields.iter().map(copy).collect())
            }
            _ => writer.clone(),
        }
    }

    fn fields(&mut self, writer: &[Field], reader: &[Field]) -> Vec<Field> {
        let pairs = match_fields(writer, reader);
        let mut fields = Vec::new();
        for (own, wanted) in writer.iter().zip(&pairs) {
            let wanted = wanted.and_then(|index| reader.get(index));
            let node = self.resolve(own.node, wanted.map(|wanted| wanted.node));
            fields.push(match wanted {
                None => Field { node, source: Source::Removed, ..own.clone() },
                Some(wanted) => {
                    let aliases = [&wanted.aliases[..], std::slice::from_ref(&own.name), &own.aliases].concat();
                    Field { node, aliases, written_name: own.name.clone(), ..wanted.clone() }
                }
            });
        }
        for (_, wanted) in reader.iter().enumerate().filter(|(index, _)| !pairs.contains(&Some(*index))) {
            if let Some(datum) = default_datum(self.reader, wanted) {
                fields.push(Field { source: Source::Default(datum), ..wanted.clone() });
            } else if self.is_strict {
                fields.push(Field { node: self.nodes.len(), ..wanted.clone() });
                self.nodes
                    .push(Node::Unfit("the writer's schema lacks it, and the reader's has no default".to_owned()));
            } else {
                self.lacking.push(wanted.name.clone());
            }
        }
        let names: Vec<_> = fields.iter().map(|field| field.name.clone()).collect();
        fields.iter_mut().for_each(|field| field.aliases.retain(|alias| !names.contains(alias)));
        fields
    }

    fn symbols(&self, writer: &Symbols, reader: &Symbols) -> Symbols {
        let is_unknown = |symbol: &String| !reader.all.contains(symbol);
        let resolve = |symbol| reader.default.as_ref().filter(|_| is_unknown(symbol)).unwrap_or(symbol);
        let all: Vec<String> = writer.all.iter().map(resolve).cloned().collect();
        let unfit = all.iter().filter(|symbol| self.is_strict && is_unknown(symbol)).cloned().collect();
        Symbols { all, unfit, default: reader.default.clone().or_else(|| writer.default.clone()) }
    }
}

/// The reader's name. A Rust variant may still have the writer's.
fn renamed(writer: &Name, reader: &Name) -> Name {
    let aliases = [&reader.aliases[..], std::slice::from_ref(&writer.short)].concat();
    Name { aliases, is_decimal: false, ..reader.clone() }
}
