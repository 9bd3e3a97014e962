//! Parses a schema into a table of nodes that refer to each other by index. A *resolved* schema is a writer's that has
//! been matched to a reader's (`resolve.rs`). Only such a schema has the parts below that mention the reader.

use std::{collections::HashMap, fmt, sync::Arc};

use serde_json::Value;

use super::{
    Problem,
    limits::{MAX_NAME_BYTES, check_schema, shown},
    logical::Logical,
};

const DEBEZIUM_JSON: &str = "io.debezium.data.Json";
pub(super) const DEBEZIUM_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

/// One bit for each of the first nodes of a schema.
pub type NodeSet = u128;

pub(super) fn bit(index: usize) -> Option<NodeSet> {
    NodeSet::checked_shl(1, index.try_into().ok()?)
}

/// A parsed schema. Two are equal if they differ only in comments and formatting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Schema {
    pub(super) nodes: Vec<Node>,
    pub(super) root: usize,
    /// A type that has read each of these nodes once fits the whole schema. `None` if no such proof is possible.
    pub deciding: Option<NodeSet>,
    /// Has the nodes of the defaults in a resolved schema.
    pub(super) reader: Option<Arc<Self>>,
    /// The reader's fields that this resolved schema has no value for.
    pub lacking: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Node {
    Null,
    Boolean,
    Integer(Integer),
    Float,
    Double,
    String(Text),
    /// `bytes`, or `fixed` with its size.
    Bytes(Option<usize>, Logical),
    Enum(Name, Symbols),
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Name, Vec<Field>),
    /// The reader's schema cannot read this part, for this reason.
    Unfit(String),
}

/// An `int` or a `long`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Integer {
    pub(super) is_long: bool,
    pub(super) logical: Logical,
    /// Only a Kafka Connect name states the logical type.
    pub(super) is_connect: bool,
    /// The logical type in whose unit a Rust number counts.
    pub(super) unit: Logical,
    /// The reader has a `float` or a `double`.
    pub(super) is_promoted: bool,
}

/// What a `string` holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Text {
    Plain,
    Json,
    /// The reader has `bytes`.
    Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) full: String,
    /// Without the namespace, as are the aliases.
    pub(super) short: String,
    pub(super) aliases: Vec<String>,
    /// The record is Debezium's form of a number without a fixed scale.
    pub(super) is_decimal: bool,
    /// The record is a struct of Kafka Connect, such as a table's row.
    pub(super) is_connect: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Symbols {
    pub(super) all: Vec<String>,
    pub(super) default: Option<String>,
    /// Those that the reader's schema cannot read.
    pub(super) unfit: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) name: String,
    /// In a resolved schema, `name` is the reader's.
    pub(super) written_name: String,
    pub(super) aliases: Vec<String>,
    pub(super) node: usize,
    pub(super) default: Option<Value>,
    pub(super) source: Source,
    /// It is a column that only some versions have, so only a type that names it gets its default.
    pub(super) is_transient: bool,
}

/// Where a field's value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Datum,
    /// The datum has it, but the reader's schema does not.
    Removed,
    /// The encoded default. Its node is in the reader's schema.
    Default(Vec<u8>),
}

impl Name {
    pub(super) fn is(&self, other: &Self) -> bool {
        self.short == other.short || self.aliases.contains(&other.short) || other.aliases.contains(&self.short)
    }
}

impl Node {
    /// The name of a record or enum without its namespace, or else that of the type.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer(Integer { is_long: false, .. }) => "int",
            Self::Integer(_) => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::String(_) => "string",
            Self::Bytes(None, _) => "bytes",
            Self::Bytes(Some(_), _) => "fixed",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Unfit(_) => "",
            Self::Enum(name, _) | Self::Record(name, _) => &name.short,
        }
    }

    /// Its name, and then those that it may have in another version of its schema.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let (promotions, aliases): (&[&str], &[String]) = match self {
            Self::Integer(_) => (&["long", "float", "double"], &[]),
            Self::Float => (&["double"], &[]),
            Self::Enum(name, _) | Self::Record(name, _) => (&[], &name.aliases),
            _ => (&[], &[]),
        };
        [self.name()].into_iter().chain(promotions.iter().copied()).chain(aliases.iter().map(String::as_str))
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(Integer { logical, .. }) | Self::Bytes(_, logical) if *logical != Logical::None => {
                logical.fmt(f)
            }
            Self::Bytes(Some(size), _) => write!(f, "fixed({size})"),
            other => f.write_str(other.name()),
        }
    }
}

impl Schema {
    /// Parses the last text. The others define the names that it refers to, each before its first use.
    ///
    /// # Errors
    /// Why a text is no Avro schema.
    pub fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let texts: Vec<_> = texts.into_iter().collect();
        check_schema(&texts)?;
        let mut parser = Parser::default();
        let mut root = 0;
        for text in texts {
            let json: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
            root = parser.node(&json, "").map_err(|why| shown(&why))?;
        }
        Ok(Self::of(parser.nodes, root))
    }

    pub(super) fn of(nodes: Vec<Node>, root: usize) -> Self {
        let schema = Self { nodes, root, ..Self::default() };
        Self { deciding: schema.add_deciding_nodes(0, root), ..schema }
    }

    /// Whether the whole schema is `bytes`.
    pub fn is_bytes(&self) -> bool {
        matches!(self.nodes.get(self.root), Some(Node::Bytes(None, _)))
    }

    /// Computes `deciding`. It fails for a node that is used twice, which may meet two Rust types. It also fails for an
    /// enum, since the Rust type may lack any one symbol.
    fn add_deciding_nodes(&self, set: NodeSet, index: usize) -> Option<NodeSet> {
        let set = bit(index).filter(|bit| set & bit == 0)? | set;
        match self.nodes.get(index)? {
            Node::Enum(..) | Node::Unfit(_) => None,
            Node::Array(item) | Node::Map(item) => self.add_deciding_nodes(set, *item),
            Node::Record(name, _) if name.is_decimal => Some(set),
            Node::Record(_, fields) => {
                let mut stored = fields.iter().filter(|field| !matches!(field.source, Source::Default(_)));
                stored.try_fold(set, |set, field| self.add_deciding_nodes(set, field.node))
            }
            Node::Union(branches) => {
                let mut values = branches.iter().filter(|branch| !matches!(self.nodes.get(**branch), Some(Node::Null)));
                values.try_fold(set, |set, branch| self.add_deciding_nodes(set, *branch))
            }
            _ => Some(set),
        }
    }

    pub(super) fn has_document(&self, nodes: &[usize]) -> bool {
        nodes.iter().any(|index| matches!(self.nodes.get(*index), Some(Node::String(Text::Json))))
    }

    #[inline]
    pub(super) fn node(&self, index: usize) -> Result<&Node, Problem> {
        self.nodes.get(index).ok_or_else(|| Problem::invalid("the schema is empty"))
    }
}

#[derive(Default)]
struct Parser {
    nodes: Vec<Node>,
    names: HashMap<String, usize>,
}

pub(super) fn member<'a>(object: &'a Value, key: &str) -> Result<&'a Value, String> {
    object.get(key).ok_or_else(|| format!("{key:?} is missing"))
}

pub(super) fn text<'a>(object: &'a Value, key: &str) -> Result<&'a str, String> {
    member(object, key)?.as_str().ok_or_else(|| format!("{key:?} is not a string"))
}

fn texts(list: Option<&Value>) -> Vec<String> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}

impl Parser {
    fn add(&mut self, node: Node) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn node(&mut self, json: &Value, namespace: &str) -> Result<usize, String> {
        let object = match json {
            Value::String(name) => return self.by_name(name, &Value::Null, namespace),
            Value::Array(branches) => {
                let branches = branches.iter().map(|branch| self.node(branch, namespace)).collect::<Result<_, _>>()?;
                return Ok(self.add(Node::Union(branches)));
            }
            Value::Object(_) => json,
            other => return Err(format!("{other} is not a type")),
        };
        let node = match member(object, "type")? {
            Value::String(kind) if kind == "array" => Node::Array(self.node(member(object, "items")?, namespace)?),
            Value::String(kind) if kind == "map" => Node::Map(self.node(member(object, "values")?, namespace)?),
            Value::String(kind) if ["record", "error", "enum", "fixed"].contains(&kind.as_str()) => {
                return self.define(kind, object, namespace);
            }
            Value::String(name) => return self.by_name(name, object, namespace),
            nested => return self.node(nested, namespace),
        };
        Ok(self.add(node))
    }

    fn by_name(&mut self, name: &str, attributes: &Value, namespace: &str) -> Result<usize, String> {
        let node = match name {
            "null" => Node::Null,
            "boolean" => Node::Boolean,
            "int" | "long" => {
                let declared = Logical::of(name, attributes);
                let connect = Logical::of_connect(text(attributes, "connect.name").unwrap_or_default());
                let is_connect = declared == Logical::None && connect != Logical::None;
                let logical = if is_connect { connect } else { declared };
                let is_long = name == "long";
                Node::Integer(Integer { is_long, logical, is_connect, unit: logical, is_promoted: false })
            }
            "float" => Node::Float,
            "double" => Node::Double,
            "string" if text(attributes, "connect.name") == Ok(DEBEZIUM_JSON) => Node::String(Text::Json),
            "string" => Node::String(Text::Plain),
            "bytes" => Node::Bytes(None, Logical::of(name, attributes)),
            _ => {
                let found = self.names.get(&full_name(name, namespace)).or_else(|| self.names.get(name));
                return found.copied().ok_or_else(|| format!("the type {name:?} is not defined"));
            }
        };
        Ok(self.add(node))
    }

    fn define(&mut self, kind: &str, object: &Value, enclosing: &str) -> Result<usize, String> {
        let full = full_name(text(object, "name")?, text(object, "namespace").unwrap_or(enclosing));
        if full.len() > MAX_NAME_BYTES {
            return Err(format!("the name {full:?} has {} bytes; the limit is {MAX_NAME_BYTES}", full.len()));
        }
        let (namespace, short) = full.rsplit_once('.').unwrap_or(("", &full));
        let unqualified = |alias: String| alias.rsplit('.').next().unwrap_or_default().to_owned();
        let aliases = texts(object.get("aliases")).into_iter().map(unqualified).collect();
        let is_decimal = full == DEBEZIUM_DECIMAL;
        let is_connect = object.get("connect.name").is_some();
        let name = Name { full: full.clone(), short: short.to_owned(), aliases, is_decimal, is_connect };
        // A record may refer to itself.
        let index = self.add(Node::Null);
        self.names.insert(full.clone(), index);
        let node = match kind {
            "enum" => {
                let default = text(object, "default").ok().map(str::to_owned);
                Node::Enum(name, Symbols { all: texts(object.get("symbols")), default, unfit: Vec::new() })
            }
            "fixed" => {
                let size = member(object, "size")?.as_u64().and_then(|size| size.try_into().ok());
                Node::Bytes(Some(size.ok_or("\"size\" is not a number")?), Logical::of(kind, object))
            }
            _ => {
                let fields = member(object, "fields")?.as_array().ok_or("\"fields\" is not a list")?.iter();
                Node::Record(name, fields.map(|field| self.field(field, namespace)).collect::<Result<_, _>>()?)
            }
        };
        self.nodes.splice(index..=index, [node]);
        Ok(index)
    }

    fn field(&mut self, json: &Value, namespace: &str) -> Result<Field, String> {
        let object = json.is_object().then_some(json).ok_or("a field is not an object")?;
        let name = text(object, "name")?;
        Ok(Field {
            name: name.to_owned(),
            written_name: name.to_owned(),
            aliases: texts(object.get("aliases")),
            node: self.node(member(object, "type")?, namespace)?,
            default: object.get("default").cloned(),
            source: Source::Datum,
            is_transient: false,
        })
    }
}
