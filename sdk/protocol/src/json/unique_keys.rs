//! Deserializers that reject a JSON object with a duplicate key.
//!
//! Serde's maps and `serde_json::Value` silently keep the last duplicate. A batch item with `"op":"abort"` followed by
//! `"op":"commit"` would then commit.

use std::{cell::Cell, collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Number, Value};

use super::TOO_LARGE;

/// The most that a [`Strict`] value may cost. Each value in it costs 1. A valid batch operation costs less than 300.
const MAX_COST: usize = 512;
/// The further cost of an array or an object, which allocates room for several values.
const CONTAINER_COST: usize = 15;

/// A JSON object with string values and no duplicate key. It keeps at most `MAX + 1` entries, which is enough to show
/// that it has too many.
#[derive(Debug)]
pub(crate) struct UniqueStringMap<const MAX: usize>(pub(crate) BTreeMap<String, String>);

impl<'de, const MAX: usize> Deserialize<'de> for UniqueStringMap<MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(UniqueStringMapVisitor { max_entries: MAX }).map(Self)
    }
}

struct UniqueStringMapVisitor {
    max_entries: usize,
}

impl<'de> Visitor<'de> for UniqueStringMapVisitor {
    type Value = BTreeMap<String, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with string values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((name, value)) = entries.next_entry::<String, String>()? {
            if map.contains_key(&name) {
                return Err(A::Error::custom(format!("duplicate field `{name}`")));
            }
            if map.len() <= self.max_entries {
                map.insert(name, value);
            }
        }
        Ok(map)
    }
}

/// A small JSON value in which no object has a duplicate key.
pub(crate) struct Strict(pub(crate) Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let cost = Cell::new(0);
        StrictVisitor { cost: &cost }.deserialize(deserializer).map(Self)
    }
}

#[derive(Clone, Copy)]
struct StrictVisitor<'a> {
    /// The cost of the outermost value so far.
    cost: &'a Cell<usize>,
}

impl StrictVisitor<'_> {
    fn add_cost<E: Error>(self, cost: usize) -> Result<(), E> {
        self.cost.set(self.cost.get() + cost);
        if self.cost.get() > MAX_COST {
            return Err(E::custom(format!("{TOO_LARGE}it has more values than any valid operation; correct it")));
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for StrictVisitor<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.add_cost::<D::Error>(1)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for StrictVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        self.add_cost::<A::Error>(CONTAINER_COST)?;
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        self.add_cost::<A::Error>(CONTAINER_COST)?;
        let mut object = Map::new();
        while let Some(name) = entries.next_key::<String>()? {
            if object.contains_key(&name) {
                return Err(A::Error::custom(format!("duplicate field `{name}`")));
            }
            let value = entries.next_value_seed(self)?;
            object.insert(name, value);
        }
        Ok(Value::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use crate::{BatchRequest, BeginRequest, Code, decode_body};

    #[test]
    fn duplicate_label_is_rejected() {
        let problem = decode_body::<BeginRequest>(br#"{"labels":{"a":"1","b":"2","a":"1"}}"#).unwrap_err();
        assert_eq!(problem.code, Code::InvalidArgument);
        assert!(
            problem.detail.starts_with("labels") && problem.detail.contains("duplicate field `a`"),
            "{}",
            problem.detail
        );
    }

    #[test]
    fn duplicate_key_in_a_batch_is_rejected_at_any_depth() {
        for (item, name) in [
            (r#"{"op":"abort","op":"commit"}"#, "op"),
            (r#"{"op":"begin","labels":{"a":"1","a":"2"}}"#, "a"),
            (r#"[{"x":1,"x":1}]"#, "x"),
        ] {
            let body = format!(r#"{{"operations":[{item}]}}"#);
            let problem = decode_body::<BatchRequest>(body.as_bytes()).unwrap_err();
            assert_eq!(problem.code, Code::InvalidArgument);
            assert!(problem.detail.contains(&format!("duplicate field `{name}`")), "{}", problem.detail);
        }
    }

    #[test]
    fn every_kind_of_json_value_round_trips() {
        let items = r#"[null,true,7,-7,0.5,"x",[],{"a":{"b":[1]}}]"#;
        let body = format!(r#"{{"operations":{items}}}"#);
        let request = decode_body::<BatchRequest>(body.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&request.operations).unwrap(), items);
    }
}
