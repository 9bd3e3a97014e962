//! Compares encoded values without their types. The order of elements is ignored, since maps and sets have none.

use std::{
    collections::HashMap,
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// The field names and the data of a value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::job) struct Contents {
    /// How often each text occurs as a key.
    keys: HashMap<String, usize>,
    /// The sum of the hashes of all other scalars.
    digest: u64,
}

impl Contents {
    /// The first field of `self` that `other` lacks, unless all data is still there, as with `#[serde(alias)]`.
    pub(in crate::job) fn lost_field(&self, other: &Self) -> Option<&str> {
        let lost = self.keys.iter().filter(|(key, count)| other.keys.get(*key) < Some(count));
        lost.map(|(key, _)| key.as_str()).min().filter(|_| self.digest != other.digest)
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut contents = Self::default();
        deserializer.deserialize_any(Walk { contents: &mut contents, is_key: false })?;
        Ok(contents)
    }
}

struct Walk<'a> {
    contents: &'a mut Contents,
    is_key: bool,
}

impl Walk<'_> {
    fn add<E>(self, scalar: impl Hash) -> Result<(), E> {
        let mut hasher = DefaultHasher::new();
        scalar.hash(&mut hasher);
        self.contents.digest = self.contents.digest.wrapping_add(hasher.finish());
        Ok(())
    }

    fn inner(&mut self, is_key: bool) -> Walk<'_> {
        Walk { contents: self.contents, is_key }
    }
}

impl<'de> serde::de::DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty => $convert:expr),*) => {
        $(fn $method<E>(self, value: $type) -> Result<(), E> {
            self.add($convert(value))
        })*
    };
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_bool: bool => u8::from, visit_u64: u64 => i128::from, visit_i64: i64 => i128::from,
        visit_u128: u128 => u128::cast_signed, visit_i128: i128 => i128::from, visit_f64: f64 => f64::to_bits,
        visit_bytes: &[u8] => <&[u8]>::from);

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        if !self.is_key {
            return self.add(text);
        }
        *self.contents.keys.entry(text.to_owned()).or_default() += 1;
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_none<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while elements.next_element_seed(self.inner(false))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_key_seed(self.inner(true))?.is_some() {
            entries.next_value_seed(self.inner(false))?;
        }
        Ok(())
    }
}
