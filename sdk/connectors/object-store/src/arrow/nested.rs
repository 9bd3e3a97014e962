//! Matches the children of a struct, list or map to their columns. `inner` is the serializer that builds the arrays.
//! `column.check(value)` wraps a value so that it is validated against its column when it is serialized.

use arrow_schema::{DataType, FieldRef};
use ratified_runtime::{author::UnknownFields, spi::Shape};
use serde::{
    Serialize,
    ser::{Error, SerializeMap, SerializeSeq, SerializeStruct, SerializeTuple, SerializeTupleStruct},
};
use serde_json::Value;

use super::{
    COLUMN_DEFAULT,
    checked::Column,
    table_rules::{Verdict, apply_policy, default_of, static_name},
};
use crate::shown::{listed, quoted};

pub(super) struct Nested<'a, C> {
    inner: C,
    column: Column<'a>,
    children: &'a [FieldRef],
    /// The index of the child that is expected next.
    next: usize,
    /// Which children have a value. Empty unless the schema has defaults.
    supplied: Vec<bool>,
    /// The key of a map's current entry, if it has no column.
    unknown_key: Option<String>,
}

impl<'a, C> Nested<'a, C> {
    #[inline]
    pub(super) fn new(inner: C, column: Column<'a>, children: &'a [FieldRef]) -> Self {
        let is_tracked = column.conversion.has_defaults && matches!(column.data_type(), DataType::Struct(_));
        let supplied = if is_tracked { vec![false; children.len()] } else { Vec::new() };
        Self { inner, column, children, next: 0, supplied, unknown_key: None }
    }

    /// Makes the child of this name the next. Returns `false` if there is none.
    #[inline]
    fn select(&mut self, name: &str) -> bool {
        self.children.get(self.next).is_some_and(|field| field.name() == name) || self.search(name)
    }

    /// Out of line, so that `select` is inlined and compares with a constant name.
    #[inline(never)]
    fn search(&mut self, name: &str) -> bool {
        self.children.iter().position(|field| field.name() == name).map(|index| self.next = index).is_some()
    }

    /// Succeeds if the field is to be skipped. Only a table has a policy. For a file, the field is always an error.
    #[cold]
    fn unknown<T: Serialize + ?Sized, E: Error>(&self, name: &str, value: &T) -> Result<(), E> {
        let fact = || {
            let names = listed(self.children.iter().map(|field| field.name()));
            format!("field {} has no column among {names}", quoted(name))
        };
        let Some(policy) = self.column.conversion.unknown_fields else { return Err(self.column.mismatch(fact())) };
        match apply_policy(policy, || Shape::of(value)) {
            Verdict::Skip => Ok(()),
            Verdict::Reject(remedy) => Err(E::custom(format_args!("{}; {remedy}", fact()))),
            Verdict::Stop => Err(self.stop(format!("{}; {}", fact(), UnknownFields::REMEDY))),
        }
    }

    /// An error that stops the job. `BatchBuilder::push` reads the flag, because a serde error carries only text.
    fn stop<E: Error>(&self, why: String) -> E {
        self.column.conversion.is_mismatch.set(true);
        E::custom(why)
    }

    /// Cycles through the children: a list has one, and a map has two.
    #[inline]
    fn next_column(&mut self) -> Column<'a> {
        let field = self.children.get(self.next).map_or(self.column.field, |field| field);
        if let Some(supplied) = self.supplied.get_mut(self.next) {
            *supplied = true;
        }
        self.next = if self.next + 1 < self.children.len() { self.next + 1 } else { 0 };
        self.column.child(field)
    }

    #[cold]
    fn defaults<E: Error>(&self) -> Result<Vec<(Column<'a>, Value)>, E> {
        let omitted = self.children.iter().zip(&self.supplied).filter(|(_, is_supplied)| !**is_supplied);
        let default =
            |(field, _): (&'a FieldRef, _)| Some(default_of(field)?.map(|value| (self.column.child(field), value)));
        omitted.filter_map(default).collect::<Result<_, _>>().map_err(|why| self.stop(why))
    }
}

macro_rules! sequences {
    ($($kind:ident::$method:ident),*) => {$(
        impl<C: SerializeSeq> $kind for Nested<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
                if self.children.is_empty() {
                    return self.inner.serialize_element(value);
                }
                let column = self.next_column();
                self.inner.serialize_element(&column.check(value))
            }

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )*};
}

sequences!(SerializeSeq::serialize_element, SerializeTuple::serialize_element, SerializeTupleStruct::serialize_field);

impl<C: SerializeStruct> SerializeStruct for Nested<'_, C> {
    type Ok = C::Ok;
    type Error = C::Error;

    #[inline(always)]
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), C::Error> {
        if !self.select(name) {
            return self.unknown(name, value);
        }
        let column = self.next_column();
        self.inner.serialize_field(name, &column.check(value))
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), C::Error> {
        let has_default = |field: &FieldRef| field.name() == name && field.metadata().contains_key(COLUMN_DEFAULT);
        // `end` writes the default of a skipped field. A field without a default is null.
        if !self.supplied.is_empty() && self.children.iter().any(has_default) {
            return Ok(());
        }
        SerializeStruct::serialize_field(self, name, &())
    }

    #[inline]
    fn end(mut self) -> Result<C::Ok, C::Error> {
        if self.supplied.contains(&false) {
            for (column, value) in self.defaults()? {
                self.inner.serialize_field(static_name(column.field.name()), &column.check(&value))?;
            }
        }
        self.inner.end().map_err(|missing| self.column.mismatch(missing))
    }
}

impl<C: SerializeMap> SerializeMap for Nested<'_, C> {
    type Ok = C::Ok;
    type Error = C::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), C::Error> {
        if let DataType::Map(..) = self.column.data_type() {
            let column = self.next_column();
            return self.inner.serialize_key(&column.check(key));
        }
        let Ok(Value::String(name)) = serde_json::to_value(key) else {
            return self.column.wrong_kind("a map whose keys are not strings");
        };
        if self.select(&name) {
            return self.inner.serialize_key(&name);
        }
        self.unknown_key = Some(name);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
        if let Some(name) = self.unknown_key.take() {
            return self.unknown(&name, value);
        }
        let column = self.next_column();
        self.inner.serialize_value(&column.check(value))
    }

    fn end(mut self) -> Result<C::Ok, C::Error> {
        if self.supplied.contains(&false) {
            for (column, value) in self.defaults()? {
                self.inner.serialize_entry(column.field.name(), &column.check(&value))?;
            }
        }
        self.inner.end().map_err(|missing| self.column.mismatch(missing))
    }
}
