//! Makes up a position of any type, for the callback of `after_commit`.

use serde::de::{
    Deserializer, Error as _, IntoDeserializer, Visitor,
    value::{Error, MapAccessDeserializer, MapDeserializer, SeqDeserializer},
};

/// A recursive type may have no finite placeholder.
const MAX_DEPTH: u8 = 16;

/// Gives 1 for a number, because formats count their versions from there, and otherwise the emptiest value.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Placeholder {
    depth: u8,
}

impl Placeholder {
    fn inner(self) -> Result<Self, Error> {
        if self.depth == MAX_DEPTH {
            Err(Error::custom("the type is recursive"))
        } else {
            Ok(Self { depth: self.depth + 1 })
        }
    }

    fn entries(self, names: &'static [&'static str]) -> Result<impl Iterator<Item = (&'static str, Self)>, Error> {
        let inner = self.inner()?;
        Ok(names.iter().map(move |name| (*name, inner)))
    }
}

impl IntoDeserializer<'_> for Placeholder {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! give {
    ($visit:ident: $value:expr, for $($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($value)
        })*
    };
}

impl<'de> Deserializer<'de> for Placeholder {
    type Error = Error;

    serde::forward_to_deserialize_any! { i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 identifier ignored_any }
    give!(visit_u8: 1, for deserialize_any);
    give!(visit_bool: false, for deserialize_bool);
    give!(visit_str: "1", for deserialize_char deserialize_str deserialize_string);
    give!(visit_bytes: &[], for deserialize_bytes deserialize_byte_buf);
    give!(visit_seq: SeqDeserializer::new(std::iter::empty::<Self>()), for deserialize_seq);
    give!(visit_map: MapDeserializer::new(std::iter::empty::<(Self, Self)>()), for deserialize_map);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.inner()?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(std::iter::repeat_n(self.inner()?, length)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(self.entries(fields)?))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(self.entries(variants)?.take(1))))
    }
}

#[cfg(test)]
mod tests {
    use ratified_files::FilePosition;
    use ratified_runtime::job::{PagedPosition, StreamPosition};
    use serde::Deserialize as _;

    use super::*;

    #[test]
    fn the_positions_of_the_built_in_sources_and_of_own_loops_have_one() {
        assert_eq!(PagedPosition::<i64>::deserialize(Placeholder::default()).unwrap().cursor(), None);
        assert_eq!(StreamPosition::<String>::deserialize(Placeholder::default()).unwrap().cursor(), None);
        FilePosition::deserialize(Placeholder::default()).unwrap();
        assert_eq!(<(i64, String)>::deserialize(Placeholder::default()), Ok((1, "1".to_owned())));
    }
}
