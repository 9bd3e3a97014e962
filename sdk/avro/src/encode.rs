//! Writes a value as a datum of a schema. A *document* is the value of a field of Debezium's type `Json`.
//! `Problem::Invalid` concerns one record, and `Problem::Mismatch` every record of its Rust type.

use std::borrow::Cow;

use ratified_runtime::spi::document::{PLACEHOLDER, QUOTED_PLACEHOLDER, is_json};
use serde::Serialize;
use serde_json::Value;

use super::{
    MAX_DEPTH, Problem, RAW_VALUE, Schema,
    binary::write_long,
    decimal,
    logical::Logical,
    scalars::nearest_float,
    schema::{Field, Integer, Node, Text},
    tree::{JSON_NULL, OTHER_STRING, Tree},
};

/// Appends the datum. Returns `false` for `None`, which is a tombstone instead.
///
/// # Errors
/// The value does not fit the schema.
pub fn to_datum<T: Serialize + ?Sized>(schema: &Schema, value: &T, out: &mut Vec<u8>) -> Result<bool, Problem> {
    let tree = Tree::of(value).map_err(Problem::shortened)?;
    match (&tree, schema.takes_document(schema.root)) {
        (Tree::Null | Tree::Unit, _) | (Tree::Named(JSON_NULL, _), false) => return Ok(false),
        _ => {}
    }
    match (Encoder { schema, out, depth: 0 }).write(&tree, schema.root).map_err(Problem::shortened) {
        // The next map may have other fields, so a map's mismatch concerns only this record.
        Err(Problem::Mismatch(why)) if matches!(tree, Tree::Fields(_)) => Err(Problem::Invalid(why)),
        written => written.map(|()| true),
    }
}

impl Schema {
    /// Whether the schema has Debezium's `Json` anywhere.
    pub fn has_json_field(&self) -> bool {
        self.nodes.contains(&Node::String(Text::Json))
    }

    fn takes_document(&self, index: usize) -> bool {
        match self.node(index) {
            Ok(Node::Union(branches)) => self.has_document(branches),
            _ => self.has_document(&[index]),
        }
    }
}

/// The text for a `Json` field. A Rust string is that text. So is a string in a `Value` (`OTHER_STRING`) that is JSON
/// or the placeholder, which Debezium sends in place of a large value that an update has not changed.
fn document(tree: &Tree) -> Result<Cow<'_, str>, Problem> {
    match tree.unnamed() {
        _ if tree.raw() == Some(QUOTED_PLACEHOLDER) => Ok(PLACEHOLDER.into()),
        Tree::Text(text) if tree.innermost_name() != Some(OTHER_STRING) || text == PLACEHOLDER || is_json(text) => {
            Ok(text.into())
        }
        Tree::Null => Err(Problem::invalid("the schema's Json cannot hold None; make the field nullable")),
        _ => Ok(tree.json()?.to_string().into()),
    }
}

/// The datum of a field's default. That of a union belongs to the first type that can hold it.
pub(super) fn default_datum(schema: &Schema, field: &Field) -> Option<Vec<u8>> {
    let default = field.default.as_ref()?;
    let encode = |branch: Option<usize>, node: usize| {
        let mut out = Vec::new();
        let mut encoder = Encoder { schema, out: &mut out, depth: 0 };
        branch.into_iter().for_each(|branch| encoder.count(branch));
        encoder.default(default, node).and_then(|tree| encoder.write(&tree, node)).ok()?;
        Some(out)
    };
    match schema.node(field.node).ok()? {
        Node::Union(branches) => branches.iter().enumerate().find_map(|(branch, node)| encode(Some(branch), *node)),
        _ => encode(None, field.node),
    }
}

struct Encoder<'a> {
    schema: &'a Schema,
    out: &'a mut Vec<u8>,
    depth: u32,
}

impl Encoder<'_> {
    fn count(&mut self, count: usize) {
        write_long(count as i64, self.out);
    }

    fn bytes(&mut self, bytes: &[u8], size: Option<usize>) -> Option<()> {
        match size {
            Some(size) => (size == bytes.len()).then_some(())?,
            None => self.count(bytes.len()),
        }
        self.out.extend_from_slice(bytes);
        Some(())
    }

    fn write(&mut self, tree: &Tree, index: usize) -> Result<(), Problem> {
        if self.depth >= MAX_DEPTH {
            return Err(Problem::invalid(format_args!("the value is nested over {MAX_DEPTH} levels deep")));
        }
        let mut inner = Encoder { schema: self.schema, out: self.out, depth: self.depth + 1 };
        match (self.schema.node(index)?, tree.unnamed()) {
            (_, Tree::Text(_)) if tree.raw().is_some() && !self.schema.takes_document(index) => {
                inner.write(&Tree::of(&tree.json()?)?, index) // A `RawValue` is written as the value that it spells.
            }
            (Node::Union(branches), _) => inner.union(tree, branches),
            (Node::Record(_, fields), Tree::Fields(values)) => inner.record(fields, values),
            (Node::String(Text::Json), _) => {
                inner.bytes(document(tree)?.as_bytes(), None);
                Ok(())
            }
            (Node::Array(item), Tree::List(items)) => inner.block(items, |inner, value| inner.write(value, *item)),
            (Node::Map(item), Tree::Fields(entries)) => inner.block(entries, |inner, (key, value)| {
                inner.bytes(key.as_bytes(), None);
                inner.write(value, *item)
            }),
            (node, tree) => inner.scalar(node, tree),
        }
    }

    fn block<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T) -> Result<(), Problem>) -> Result<(), Problem> {
        if !items.is_empty() {
            self.count(items.len());
        }
        items.iter().try_for_each(|item| write(self, item))?;
        self.count(0);
        Ok(())
    }

    fn scalar(&mut self, node: &Node, tree: &Tree) -> Result<(), Problem> {
        let is_long = matches!(node, Node::Integer(Integer { is_long: true, .. }));
        let narrow = |value: i64| Some(value).filter(|_| is_long || i32::try_from(value).is_ok());
        let written = match (node, tree) {
            (Node::Null, Tree::Null | Tree::Unit) => Some(()),
            (_, Tree::Null | Tree::Unit) => None,
            (Node::Boolean, Tree::Boolean(value)) => self.bytes(&[(*value).into()], Some(1)),
            (Node::Integer(_), Tree::Integer(value)) => {
                i64::try_from(*value).ok().and_then(narrow).map(|value| write_long(value, self.out))
            }
            (Node::Integer(Integer { logical, .. }), Tree::Text(text)) if *logical != Logical::None => {
                logical.parse_number(text).and_then(narrow).map(|value| write_long(value, self.out))
            }
            (Node::Float | Node::Double, Tree::Integer(value)) => {
                let float = if matches!(node, Node::Float) { (*value as f32).into() } else { *value as f64 };
                Some(float).filter(|float| *float as i128 == *value).and_then(|float| self.float(node, float))
            }
            (Node::Float | Node::Double, Tree::Float(value)) => self.float(node, *value),
            (Node::String(_), Tree::Text(text)) => self.bytes(text.as_bytes(), None),
            (Node::Enum(_, symbols), Tree::Text(text)) => {
                symbols.all.iter().position(|symbol| symbol == text).map(|index| self.count(index))
            }
            (Node::Record(name, _), Tree::Text(text)) if name.is_decimal => self.variable_decimal(text),
            (Node::Record(name, _), Tree::Integer(_) | Tree::Float(_)) if name.is_decimal => {
                self.variable_decimal(&tree.shown())
            }
            (Node::Bytes(size, logical), _) if !matches!(tree, Tree::Boolean(_) | Tree::Fields(_)) => {
                as_bytes(tree, *logical, *size).and_then(|bytes| self.bytes(&bytes, *size))
            }
            _ => {
                let why = format!("the schema has {}, but the value is {}", node.name(), tree.kind());
                return Err(Problem::Mismatch(why));
            }
        };
        let unfit = || format!("the schema's {node} cannot hold {}; change the value or the schema", tree.shown());
        written.ok_or_else(|| Problem::Invalid(unfit()))
    }

    fn float(&mut self, node: &Node, value: f64) -> Option<()> {
        if matches!(node, Node::Double) {
            return self.bytes(&value.to_le_bytes(), Some(8));
        }
        self.bytes(&nearest_float(value)?.to_le_bytes(), Some(4))
    }

    fn variable_decimal(&mut self, text: &str) -> Option<()> {
        let scale = decimal::scale_of(text); // Debezium's `VariableScaleDecimal` is a record of scale and digits.
        let bytes = decimal::parse(text, u32::MAX, scale, None)?;
        self.count(scale);
        self.bytes(&bytes, None)
    }

    fn record(&mut self, fields: &[Field], values: &[(Cow<'static, str>, Tree)]) -> Result<(), Problem> {
        let mut used = 0;
        for (index, field) in fields.iter().enumerate() {
            let is_named = |(name, _): &&(Cow<'static, str>, Tree)| *name == field.name;
            let value = values.get(index).filter(is_named).or_else(|| values.iter().find(is_named));
            used += usize::from(value.is_some());
            let written = match (value, &field.default) {
                (Some((_, value)), _) => self.write(value, field.node),
                (None, Some(default)) => {
                    self.default(default, field.node).and_then(|tree| self.write(&tree, field.node))
                }
                // As for `skip_serializing_if = "Option::is_none"`.
                (None, None) => {
                    let missing = |_| Problem::Mismatch("the value lacks it, and it has no default".to_owned());
                    self.write(&Tree::Null, field.node).map_err(missing)
                }
            };
            written.map_err(|problem| problem.in_field(&field.name))?;
        }
        let is_unknown = |name: &&Cow<'static, str>| fields.iter().all(|field| field.name != **name);
        match values.iter().map(|(name, _)| name).take_while(|_| used < values.len()).find(is_unknown) {
            Some(name) => Err(Problem::Mismatch(format!("the schema has no field {name:?}"))),
            None => Ok(()),
        }
    }

    /// A default writes bytes as a string with one character for each.
    fn default(&self, json: &Value, index: usize) -> Result<Tree, Problem> {
        Ok(match (self.schema.node(index)?, json) {
            (_, Value::Null) => Tree::Null,
            (Node::Union(branches), json) => {
                let has_value = |index: &usize| !matches!(self.schema.node(*index), Ok(Node::Null));
                branches.iter().copied().find(has_value).map_or(Ok(Tree::Null), |index| self.default(json, index))?
            }
            (Node::Bytes(..), Value::String(text)) => Tree::Bytes(text.chars().map(|c| c as u8).collect()),
            (Node::String(Text::Json), Value::String(text)) => Tree::Named(RAW_VALUE, Tree::Text(text.clone()).into()),
            (Node::Float, Value::Number(number)) => Tree::Float(number.as_f64().unwrap_or_default()),
            (Node::Array(item), Value::Array(items)) => {
                Tree::List(items.iter().map(|value| self.default(value, *item)).collect::<Result<_, _>>()?)
            }
            (node @ (Node::Map(_) | Node::Record(..)), Value::Object(entries)) => {
                let node_of = |name: &String| match node {
                    Node::Record(_, fields) => Some(fields.iter().find(|field| field.name == *name)?.node),
                    Node::Map(item) => Some(*item),
                    _ => None,
                };
                let entry = |(name, value): (&String, _)| {
                    Some(self.default(value, node_of(name)?).map(|tree| (name.clone().into(), tree)))
                };
                Tree::Fields(entries.iter().filter_map(entry).collect::<Result<_, _>>()?)
            }
            (_, json) => Tree::of(json)?,
        })
    }

    /// Takes the type with the value's name, or else the only one that fits. Numbers take the first that holds them.
    fn union(&mut self, tree: &Tree, branches: &[usize]) -> Result<(), Problem> {
        let is_plain_null = matches!(tree, Tree::Named(JSON_NULL, _)) && !self.schema.has_document(branches);
        let tree = if is_plain_null { tree.unnamed() } else { tree };
        let mut ranked = Vec::with_capacity(branches.len());
        for (number, index) in branches.iter().enumerate() {
            ranked.extend(rank(self.schema.node(*index)?, tree).map(|rank| (rank, number, *index)));
        }
        ranked.sort_unstable();
        // A value that is named like one type must not become another.
        if ranked.first().is_some_and(|(rank, ..)| *rank == Rank::Named) {
            ranked.retain(|(rank, ..)| *rank == Rank::Named);
        }
        let is_number = matches!(tree, Tree::Integer(_) | Tree::Float(_));
        let mut chosen = None;
        let mut first = None;
        for (rank, number, index) in &ranked {
            // After one type has fit, the others of its rank are still tried, to detect an ambiguous value.
            if chosen.is_some_and(|best| is_number || best < *rank) {
                break;
            }
            let start = self.out.len();
            self.count(*number);
            match self.write(tree, *index) {
                Ok(()) if chosen.replace(*rank).is_some() => {
                    let why = "fits several types of the union; use an enum whose variants are named like them";
                    return Err(Problem::Invalid(format!("{} {why}", tree.kind())));
                }
                Ok(()) => {}
                Err(problem) => {
                    first.get_or_insert(problem);
                    self.out.truncate(start);
                }
            }
        }
        match first {
            _ if chosen.is_some() => Ok(()),
            Some(problem) if ranked.len() == 1 => Err(problem),
            _ => Err(Problem::Invalid(format!("no type of the union can hold {}", tree.kind()))),
        }
    }
}

/// How well a type of a union suits a value, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Named,
    Natural,
    Converted,
}

fn rank(node: &Node, tree: &Tree) -> Option<Rank> {
    Some(match (node, tree, tree.unnamed()) {
        (Node::Null, Tree::Null | Tree::Unit, _) => Rank::Named,
        (Node::Null, ..) => return None,
        (_, Tree::Named(name, _), _) if name.eq_ignore_ascii_case(node.name()) => Rank::Named,
        (Node::Record(_, fields), _, Tree::Fields(values)) if fields.len() != values.len() => Rank::Converted,
        (Node::Float, _, Tree::Float(value)) if f64::from(*value as f32) != *value => Rank::Converted,
        (Node::Bytes(_, Logical::None), _, Tree::Text(_))
        | (Node::Float | Node::Double | Node::Bytes(..), _, Tree::Integer(_))
        | (Node::Bytes(..), _, Tree::Float(_)) => Rank::Converted,
        _ => Rank::Natural,
    })
}

fn as_bytes(tree: &Tree, logical: Logical, size: Option<usize>) -> Option<Vec<u8>> {
    let byte = |item: &Tree| if let Tree::Integer(byte) = item { u8::try_from(*byte).ok() } else { None };
    match (tree, logical) {
        (Tree::Bytes(bytes), _) => Some(bytes.clone()),
        (Tree::List(items), _) => items.iter().map(byte).collect(),
        (Tree::Text(text), Logical::None) => Some(text.clone().into()),
        (Tree::Text(text), _) => logical.parse_bytes(text, size),
        (Tree::Integer(value), Logical::Decimal { .. }) => logical.parse_bytes(&value.to_string(), size),
        (Tree::Float(value), Logical::Decimal { .. }) => logical.parse_bytes(&value.to_string(), size),
        _ => None,
    }
}
