//! Deserializes a datum with its writer's schema, which may be resolved against a reader's.
//!
//! `Datum` is the serde deserializer of one value. It converts the value by its schema node and by the `Hint`, which
//! says which `deserialize_*` method the type called. `input.budget` limits the memory of the decoded value.
//!
//! A field's Rust type is *hidden* if serde buffers the value first, as for a flattened struct or a tagged enum. The
//! `Form` that it needs is then unknown. `input.found` notes such fields, and `attempts.rs` calls `read_with` again
//! with other `fallbacks`. A `Problem::Mismatch` concerns all records of the schema, and `Invalid` only this one.

use std::any::type_name;

use ratified_runtime::spi::{
    document::{PLACEHOLDER, QUOTED_PLACEHOLDER, is_quoted_json},
    is_decimal, visit_text,
};
use serde::de::{
    Deserialize as _, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, IntoDeserializer as _,
    MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{
    MAX_DEPTH, NodeSet, Problem, RAW_VALUE, ReadOptions, Schema, decimal,
    errors::{self, Errors},
    input::{Fallbacks, Form, Found, Input, JsonFields},
    limits::{ENTRY_BYTES, MAP_BYTES, VALUE_BYTES},
    logical::Logical,
    scalars::{
        Hint, in_unit, is_buffering, visit_bytes, visit_decimal, visit_double, visit_float, visit_integer, visit_json,
    },
    schema::{Field, Node, Source, Symbols, Text, bit},
};

pub(super) struct Reading<T> {
    pub(super) value: T,
    pub(super) visited: NodeSet, // The schema nodes that were read, for comparison with `Schema::deciding`.
    pub(super) found: Found,
    pub(super) errors: Errors, // Errors that the type has discarded, as an untagged enum does for each skipped variant.
}

pub(super) fn read_with<T: DeserializeOwned>(
    schema: &Schema,
    datum: &[u8],
    options: ReadOptions,
    fallbacks: Fallbacks,
) -> Result<Reading<T>, Problem> {
    let mut input = Input::new(datum, options, fallbacks);
    let node = schema.node(schema.root)?;
    let (value, errors) = errors::counting(|| T::deserialize(Datum { input: &mut input, schema, node, depth: 0 }));
    let value = value?;
    let visited = input.visited | bit(schema.root).unwrap_or(0);
    match input.rest.len() {
        0 => Ok(Reading { value, visited, found: input.found, errors }),
        count => Err(Problem::invalid(format_args!("{count} bytes follow the Avro datum"))),
    }
}

struct Datum<'a, 'de> {
    input: &'a mut Input<'de>,
    schema: &'de Schema,
    node: &'de Node,
    depth: u32,
}

impl<'de> Datum<'_, 'de> {
    #[inline]
    fn child(&mut self, index: usize) -> Result<Datum<'_, 'de>, Problem> {
        if self.depth >= MAX_DEPTH {
            return Err(Problem::invalid(format_args!("the value is nested over {MAX_DEPTH} levels deep")));
        }
        self.input.visited |= bit(index).unwrap_or(0);
        Ok(Datum { input: self.input, schema: self.schema, node: self.schema.node(index)?, depth: self.depth + 1 })
    }

    /// Whether a type that takes any value gets it as the writer stored it.
    #[inline]
    fn is_as_written(&self, hint: Hint) -> bool {
        self.input.options.values_as_written && matches!(hint, Hint::Any | Hint::Sequence)
    }

    /// Whether a time or decimal of Kafka Connect is passed as it is stored. Notes a hidden type for `attempts`.
    #[inline]
    fn wants_stored_number<V>(&mut self, hint: Hint) -> bool {
        if self.is_as_written(hint) && !is_decimal::<V>() {
            return true;
        }
        let is_hidden = is_buffering(type_name::<V>());
        self.input.found.has_other_form |= is_hidden;
        is_hidden && self.input.fallbacks.stored_values
    }

    #[inline]
    fn visit<V: Visitor<'de>>(mut self, hint: Hint, visitor: V) -> Result<V::Value, Problem> {
        match (self.node, hint) {
            (Node::Union(branches), _) => self.read_union(branches, |branch| branch.visit(hint, visitor)),
            (Node::Unfit(why), _) => Err(Problem::Mismatch(why.clone())),
            (Node::Null, Hint::Option) => visitor.visit_none(),
            (_, Hint::Option) => visitor.visit_some(self),
            (Node::Null, _) => visitor.visit_unit(),
            (node, Hint::Raw) if !matches!(node, Node::String(Text::Json)) => {
                Err(Problem::Mismatch(format!("a RawValue reads only Debezium's Json, not {}", node.name())))
            }
            (Node::Boolean, _) => match self.input.fixed()? {
                [byte @ (0 | 1)] => visitor.visit_bool(byte == 1),
                _ => Err(Problem::invalid("a boolean is neither 0 nor 1")),
            },
            (Node::Integer(integer), _) => {
                let value = if integer.is_long { self.input.long()? } else { self.input.int()? };
                let skips_formatting = integer.is_connect && self.wants_stored_number::<V>(hint);
                if skips_formatting || (integer.is_promoted && self.is_as_written(hint)) {
                    return visitor.visit_i64(in_unit(value, integer)?);
                }
                visit_integer(value, integer, hint, visitor)
            }
            (Node::Float, _) => visit_float(f32::from_le_bytes(self.input.fixed()?), hint, visitor),
            (Node::Double, _) => visit_double(f64::from_le_bytes(self.input.fixed()?), hint, visitor),
            (Node::String(_), Hint::Ignored) => self.input.bytes(None).and_then(|_| visitor.visit_unit()),
            (Node::String(Text::Json), _) if !self.is_as_written(hint) => self.visit_document(hint, visitor),
            (Node::String(_), Hint::Sequence) | (Node::String(Text::Bytes), _) => {
                visit_bytes(self.input.bytes(None)?, Logical::None, hint, visitor)
            }
            (Node::String(_), _) => visit_text(visitor, self.input.text()?),
            (Node::Bytes(size, logical), _) => {
                if let Logical::Decimal { scale, .. } = logical {
                    self.input.budget.spend(*scale)?;
                }
                visit_bytes(self.input.bytes(*size)?, *logical, hint, visitor)
            }
            (Node::Enum(_, symbols), _) => visitor.visit_str(self.symbol(symbols)?),
            (Node::Array(item), _) => {
                let mut items = Items { datum: self, item: *item, left: Some(0) };
                let value = visitor.visit_seq(&mut items)?;
                if items.advance()? { Err(Problem::invalid("an array has too many items")) } else { Ok(value) }
            }
            (Node::Map(item), _) => visitor.visit_map(Items { datum: self, item: *item, left: Some(0) }),
            (Node::Record(_, fields), Hint::Struct(wanted)) => {
                visitor.visit_map(Fields { datum: self, fields, wanted: Wanted::Named(wanted), keeps_keys: false })
            }
            (Node::Record(name, _), _) if name.is_decimal && !self.wants_stored_number::<V>(hint) => {
                let scale = self.input.int()?;
                let text = decimal::format(self.input.bytes(None)?, scale);
                self.input.budget.spend(text.as_ref().map_or(0, String::len))?;
                visit_decimal(text, hint, visitor)
            }
            (Node::Record(_, fields), _) => {
                let keeps_keys = !matches!(hint, Hint::Ignored);
                self.input.budget.spend(if keeps_keys { MAP_BYTES } else { 0 })?;
                let wanted =
                    if self.is_as_written(hint) { Wanted::AsWritten } else { Wanted::Unlisted(type_name::<V>()) };
                visitor.visit_map(Fields { datum: self, fields, wanted, keeps_keys })
            }
        }
    }

    fn visit_document<V: Visitor<'de>>(mut self, hint: Hint, visitor: V) -> Result<V::Value, Problem> {
        let text = self.input.text()?;
        let json = match text {
            PLACEHOLDER => QUOTED_PLACEHOLDER, // Debezium's text for an unchanged large value becomes a JSON string.
            // Debezium sends this for a NOT NULL column that the old row of a change lacks.
            "" => "null",
            text => text,
        };
        let form = if is_buffering(type_name::<V>()) { self.hidden_form(json) } else { Form::Document };
        // `Wrapped` is `Some(Some(document))`, which only a `serde_json::Value` or an `Option` of one accepts. `Probe`
        // is `null` in that form, which tests the type even if the document is invalid.
        match (form, hint) {
            (Form::Text, _) | (_, Hint::Text | Hint::Bytes) => return visit_text(visitor, text),
            (Form::Bytes, _) => return visitor.visit_bytes(text.as_bytes()),
            (Form::Probe, _) => return visit_json("null", Hint::Wrapped, visitor),
            (_, Hint::Any) => self.input.found.has_quoted_json |= is_quoted_json(json),
            _ => {}
        }
        visit_json(json, if form == Form::Wrapped { Hint::Wrapped } else { hint }, visitor)
    }

    /// The form in which this `Json` field goes to a type that serde buffers. Several types accept a string, a `null`
    /// or a changed form, so such a field is noted as ambiguous, and `attempts.rs` then tests which form it needs.
    fn hidden_form(&mut self, text: &str) -> Form {
        let json_nodes = self.schema.nodes.iter().filter(|node| matches!(node, Node::String(Text::Json)));
        let position = json_nodes.take_while(|node| !std::ptr::eq(*node, self.node)).take(127).count();
        let field: JsonFields = 1 << position; // The `Json` nodes after the first 127 share the last bit.
        // A default is read with the reader's schema, which has no `reader`. Reversed bits keep its fields distinct.
        let field = if self.schema.reader.is_some() { field } else { field.reverse_bits() };
        let form = self.input.fallbacks.form(field);
        self.input.found.has_other_form = true;
        let is_string_or_null = text.trim_ascii_start().starts_with(['"', 'n']);
        if form != Form::Document || is_string_or_null {
            self.input.found.ambiguous |= field;
        }
        form
    }

    fn symbol(&mut self, symbols: &'de Symbols) -> Result<&'de str, Problem> {
        let symbol = self.input.choose(&symbols.all)?;
        self.input.budget.spend(symbol.len())?;
        if symbols.unfit.contains(symbol) {
            return Err(Problem::Mismatch(format!("the reader's schema has no symbol {symbol:?}, and no default")));
        }
        Ok(symbol)
    }

    /// Reads the value of a union. If one of several types does not fit, other records may have another.
    #[inline]
    fn read_union<T>(
        &mut self,
        branches: &[usize],
        read: impl FnOnce(Datum<'_, 'de>) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let index = *self.input.choose(branches)?;
        let schema = self.schema;
        let has_value = |index: &&usize| !matches!(schema.node(**index), Ok(Node::Null));
        read(self.child(index)?).map_err(|problem| match problem {
            Problem::Mismatch(why) if branches.iter().filter(has_value).count() > 1 => Problem::Invalid(why),
            problem => problem,
        })
    }

    /// An Avro enum gives a unit variant. Any other value gives the variant that is named like its type.
    fn visit_variant<V: Visitor<'de>>(
        mut self,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        let name = match self.node {
            Node::Union(branches) => {
                return self.read_union(branches, |branch| branch.visit_variant(variants, visitor));
            }
            node => node.names().find_map(|name| variants.iter().find(|variant| variant.eq_ignore_ascii_case(name))),
        };
        // A variant that is named like an Avro enum wraps it, unless the enum has a symbol of that name too.
        let is_symbol = |symbols: &Symbols, name: &str| symbols.all.iter().any(|own| own.eq_ignore_ascii_case(name));
        match (self.node, name) {
            (Node::Enum(_, symbols), _) if name.is_none_or(|name| is_symbol(symbols, name)) => {
                let symbol = self.symbol(symbols)?;
                let is_replaced = self.input.fallbacks.default_symbols && !variants.contains(&symbol);
                let symbol = symbols.default.as_deref().filter(|_| is_replaced).unwrap_or(symbol);
                visitor.visit_enum(symbol.into_deserializer())
            }
            (_, Some(name)) => visitor.visit_enum(Variant(name, self)),
            // An unknown string concerns only this record, unlike an unknown symbol of the schema.
            (Node::String(_), _) => {
                visitor.visit_enum(self.input.text()?.into_deserializer()).map_err(|why: Problem| Problem::invalid(why))
            }
            _ => self.visit(Hint::Any, visitor),
        }
    }
}

macro_rules! hints {
    ($($hint:ident: $($method:ident($($argument:ty),*)),+;)*) => {$($(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Problem> {
            self.visit(Hint::$hint, visitor)
        }
    )+)*};
}

impl<'de> Deserializer<'de> for Datum<'_, 'de> {
    type Error = Problem;

    hints! {
        Any: deserialize_any(), deserialize_bool(), deserialize_map(), deserialize_unit(),
            deserialize_unit_struct(&'static str);
        Ignored: deserialize_ignored_any();
        Option: deserialize_option();
        Integer: deserialize_i8(), deserialize_i16(), deserialize_i32(), deserialize_i64(), deserialize_i128();
        Integer: deserialize_u8(), deserialize_u16(), deserialize_u32(), deserialize_u64(), deserialize_u128();
        F32: deserialize_f32();
        F64: deserialize_f64();
        Text: deserialize_char(), deserialize_str(), deserialize_string(), deserialize_identifier();
        Bytes: deserialize_bytes(), deserialize_byte_buf();
        Sequence: deserialize_seq(), deserialize_tuple(usize), deserialize_tuple_struct(&'static str, usize);
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Problem> {
        if name == RAW_VALUE { self.visit(Hint::Raw, visitor) } else { visitor.visit_newtype_struct(self) }
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.visit(Hint::Struct(fields), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.visit_variant(variants, visitor)
    }
}

/// The fields that the Rust type has.
#[derive(Clone, Copy)]
enum Wanted {
    Named(&'static [&'static str]),
    /// The type lists none, as a map or a flattened struct. Holds the type name of its visitor.
    Unlisted(&'static str),
    /// Those of the writer's schema.
    AsWritten,
}

impl Wanted {
    /// The name under which the type gets this field, if it does.
    #[inline]
    fn key(self, field: &Field) -> Option<&str> {
        match (self, &field.source) {
            (Self::AsWritten, Source::Default(_)) => None,
            (Self::AsWritten, _) => Some(&field.written_name),
            (_, Source::Datum) if field.aliases.is_empty() => Some(&field.name),
            (Self::Named(wanted), source) => {
                let mut names = [&field.name].into_iter().chain(&field.aliases).map(String::as_str);
                names.find(|name| wanted.contains(name)).or((*source == Source::Datum).then_some(&field.name))
            }
            (Self::Unlisted(_), Source::Datum) => Some(&field.name),
            (Self::Unlisted(_), Source::Default(_)) if !field.is_transient => Some(&field.name),
            // A map or a `Value` gets neither a removed field nor a transient column's default. A struct with flattened
            // fields may want them. `__Visitor` is the name of a derived visitor.
            (Self::Unlisted(visitor), Source::Removed | Source::Default(_)) => {
                (visitor.contains("__Visitor") || is_buffering(visitor)).then_some(&field.name)
            }
        }
    }
}

struct Fields<'a, 'de> {
    datum: Datum<'a, 'de>,
    fields: &'de [Field],
    wanted: Wanted,
    /// Whether the type is a map, or buffers one.
    keeps_keys: bool,
}

impl<'de> MapAccess<'de> for Fields<'_, 'de> {
    type Error = Problem;

    #[inline]
    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Problem> {
        while let Some((field, rest)) = self.fields.split_first() {
            self.datum.input.budget.spend(VALUE_BYTES)?;
            if let Some(key) = self.wanted.key(field) {
                if self.keeps_keys {
                    self.datum.input.budget.spend(ENTRY_BYTES + key.len())?;
                }
                return seed.deserialize(key.into_deserializer()).map(Some);
            } else if field.source == Source::Removed {
                IgnoredAny::deserialize(self.datum.child(field.node)?)?;
            }
            self.fields = rest;
        }
        Ok(None)
    }

    #[inline]
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Problem> {
        let field = self.fields.split_off_first().ok_or_else(|| Problem::invalid("a record has no more fields"))?;
        let value = match (&field.source, &self.datum.schema.reader) {
            (Source::Default(datum), Some(schema)) => {
                let outer = &mut *self.datum.input;
                outer.budget.spend(datum.len())?;
                let mut input = Input::new(datum, outer.options, outer.fallbacks);
                input.found = outer.found;
                input.budget = outer.budget;
                let node = schema.node(field.node)?;
                let value = seed.deserialize(Datum { input: &mut input, schema, node, depth: self.datum.depth });
                outer.found = input.found;
                outer.budget = input.budget;
                value
            }
            _ => seed.deserialize(self.datum.child(field.node)?),
        };
        value.map_err(|problem| problem.in_field(&field.name))
    }
}

struct Items<'a, 'de> {
    datum: Datum<'a, 'de>,
    item: usize,
    /// The items left in the current block. At 0, the next block's count follows. `None` after the last block.
    left: Option<u64>,
}

impl Items<'_, '_> {
    /// Moves to the next item, and returns whether there is one.
    fn advance(&mut self) -> Result<bool, Problem> {
        self.left = match self.left {
            Some(0) => self.datum.input.block()?.checked_sub(1),
            left => left.map(|left| left - 1),
        };
        self.datum.input.budget.spend(VALUE_BYTES)?;
        Ok(self.left.is_some())
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Problem;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Problem> {
        if self.advance()? { seed.deserialize(self.datum.child(self.item)?).map(Some) } else { Ok(None) }
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Problem;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Problem> {
        if !self.advance()? {
            return Ok(None);
        }
        seed.deserialize(self.datum.input.text()?.into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Problem> {
        seed.deserialize(self.datum.child(self.item)?)
    }
}

struct Variant<'a, 'de>(&'static str, Datum<'a, 'de>);

impl<'a, 'de> EnumAccess<'de> for Variant<'a, 'de> {
    type Error = Problem;
    type Variant = Datum<'a, 'de>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self::Variant), Problem> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> VariantAccess<'de> for Datum<'_, 'de> {
    type Error = Problem;

    fn unit_variant(self) -> Result<(), Problem> {
        match self.node {
            Node::Null => Ok(()),
            Node::Record(_, fields) if fields.is_empty() => Ok(()),
            node => Err(Problem::Mismatch(format!("the variant for {} would drop its value", node.name()))),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Problem> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Problem> {
        self.visit(Hint::Sequence, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Problem> {
        self.visit(Hint::Struct(fields), visitor)
    }
}
