//! Compares encoded values without their types. The order of elements is ignored, since maps and sets have none.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use ratified_protocol::{Escaped, beginning};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::read;

const MAX_QUOTED_BYTES: usize = 100;
const MAX_LISTED: usize = 5;

/// A number has one form, whatever its type.
#[derive(Clone, Copy, Hash)]
enum Scalar<'a> {
    Key(&'a str),
    Bool(bool),
    Integer(i128),
    Fraction(u64),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl Scalar<'_> {
    fn fingerprint(self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self)
    }
}

impl fmt::Display for Scalar<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Key(text) | Self::Text(text) => write!(f, "\"{}\"", Escaped(beginning(text, MAX_QUOTED_BYTES))),
            Self::Bool(value) => value.fmt(f),
            Self::Integer(value) => value.fmt(f),
            Self::Fraction(bits) => write!(f, "{:?}", f64::from_bits(bits)),
            Self::Bytes(bytes) => write!(f, "of {} bytes", bytes.len()),
        }
    }
}

fn walk(bytes: &[u8], mut visit: impl FnMut(Scalar<'_>)) -> Result<(), String> {
    read::whole_with(bytes, Walk { visit: &mut visit, is_key: false }).map_err(|error| error.to_string())
}

/// Equal for values that hold the same keys and data.
pub(crate) fn digest(bytes: &[u8]) -> Result<u64, String> {
    let mut sum = 0_u64;
    walk(bytes, |scalar| sum = sum.wrapping_add(scalar.fingerprint())).map(|()| sum)
}

/// Describes data of `stored` that `kept` lacks. A key may change if its data stays, as with `#[serde(alias)]`.
pub(crate) fn find_loss(stored: &[u8], kept: &[u8]) -> Result<Option<String>, String> {
    if digest(stored)? == digest(kept)? {
        return Ok(None);
    }
    let mut unmatched = HashMap::<u64, i64>::new();
    let mut lost_keys = Vec::new();
    let mut lost_values = Vec::new();
    walk(kept, |scalar| *unmatched.entry(scalar.fingerprint()).or_default() += 1)?;
    walk(stored, |scalar| {
        let count = unmatched.entry(scalar.fingerprint()).or_default();
        *count -= 1;
        if *count < 0 {
            let lost = if matches!(scalar, Scalar::Key(_)) { &mut lost_keys } else { &mut lost_values };
            lost.extend((lost.len() < MAX_LISTED).then(|| scalar.to_string()));
        }
    })?;
    Ok(lost_values.first().map(|value| match lost_keys.join(", ") {
        keys if keys.is_empty() => format!("the job's type does not keep the value {value}"),
        keys => format!("the job's type does not keep the value {value}, and has no field {keys}"),
    }))
}

struct Walk<'a> {
    visit: &'a mut dyn FnMut(Scalar<'_>),
    is_key: bool,
}

impl Walk<'_> {
    fn add<E>(self, scalar: Scalar<'_>) -> Result<(), E> {
        (self.visit)(scalar);
        Ok(())
    }

    fn inner(&mut self, is_key: bool) -> Walk<'_> {
        Walk { visit: self.visit, is_key }
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.add(Scalar::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.add(Scalar::Integer(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.add(Scalar::Integer(value.into()))
    }

    fn visit_u128<E>(self, value: u128) -> Result<(), E> {
        self.add(Scalar::Integer(value.cast_signed()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<(), E> {
        self.add(Scalar::Integer(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        let is_integer = value.fract() == 0.0 && value.abs() < i128::MAX as f64;
        self.add(if is_integer { Scalar::Integer(value as i128) } else { Scalar::Fraction(value.to_bits()) })
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<(), E> {
        self.add(Scalar::Bytes(bytes))
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        let scalar = if self.is_key { Scalar::Key(text) } else { Scalar::Text(text) };
        self.add(scalar)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde::{Serialize, de::DeserializeOwned};

    use super::*;
    use crate::connector::position::{decode_value, encode_value};

    fn loss<New: Serialize + DeserializeOwned>(old: impl Serialize) -> Option<String> {
        let stored = encode_value(&old).unwrap();
        find_loss(&stored, &encode_value(&decode_value::<New>(&stored).unwrap()).unwrap()).unwrap()
    }

    #[test]
    fn a_conversion_may_widen_and_reorder_but_not_round_or_drop() {
        assert_eq!([loss::<f64>(7_i8), loss::<f64>(0.1_f32), loss::<BTreeSet<u64>>([2_u8, 1])], [None, None, None]);
        let losses = [loss::<f32>(1e300), loss::<f64>(9_007_199_254_740_993_i64), loss::<BTreeSet<u8>>([1, 1, 2])];
        for (loss, value) in losses.into_iter().zip(["1e300", "9007199254740993", "1"]) {
            assert_eq!(loss.unwrap(), format!("the job's type does not keep the value {value}"));
        }
    }
}
