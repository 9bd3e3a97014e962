//! Rewrites a payload as an Avro datum, in one pass over its JSON.

use std::{borrow::Cow, cell::Cell, fmt, str::FromStr};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::types::{Kind, MAX_DIGITS, Type, is_avro_scale};
use crate::{
    binary::{write_bytes, write_long},
    decimal,
};

/// The JSON of all defaults that stand for omitted fields. Nothing in the payload bounds that.
const MAX_DEFAULT_BYTES: usize = 1 << 20;

pub(super) fn to_datum(root: &Type, payload: &str) -> serde_json::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(payload.len());
    Writer { of: root, out: &mut out, default_bytes: &Cell::new(0) }.write_text(payload)?;
    Ok(out)
}

/// Borrows a string that has no escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

struct Writer<'a> {
    of: &'a Type,
    out: &'a mut Vec<u8>,
    default_bytes: &'a Cell<usize>,
}

fn base64<E: Error>(text: &str) -> Result<Vec<u8>, E> {
    BASE64_STANDARD.decode(text).map_err(|error| E::custom(format_args!("bytes are not Base64 ({error})")))
}

/// NaN and the infinities are strings.
fn float<'de, F: FromStr, D: Deserializer<'de>>(json: D) -> Result<F, D::Error> {
    let text = <&RawValue>::deserialize(json)?.get();
    text.trim_matches('"').parse().map_err(|_| Error::custom(format_args!("{text:.100} is not a number")))
}

/// With `decimal.format=NUMERIC`, a decimal is a number as Java prints it, such as `1.5E-8`.
fn unscaled(number: &str, scale: i64) -> Option<Vec<u8>> {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let zeros = i64::from(exponent.parse::<i32>().ok()?) + scale - fraction.len() as i64;
    decimal::parse(&format!("{whole}{fraction}"), MAX_DIGITS, zeros.try_into().ok()?, None)
}

impl<'de> DeserializeSeed<'de> for Writer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if self.of.is_optional { json.deserialize_option(self) } else { self.write(json) }
    }
}

impl Writer<'_> {
    fn child<'a>(&'a mut self, of: &'a Type) -> Writer<'a> {
        Writer { of, out: self.out, default_bytes: self.default_bytes }
    }

    fn write_text(self, text: &str) -> serde_json::Result<()> {
        let mut json = serde_json::Deserializer::from_str(text);
        self.deserialize(&mut json)?;
        json.end()
    }

    fn write<'de, D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.of.kind {
            Kind::Boolean => self.out.push(bool::deserialize(json)?.into()),
            Kind::Int => write_long(i32::deserialize(json)?.into(), self.out),
            Kind::Long => write_long(i64::deserialize(json)?, self.out),
            Kind::Float => self.out.extend(float::<f32, _>(json)?.to_le_bytes()),
            Kind::Double => self.out.extend(float::<f64, _>(json)?.to_le_bytes()),
            Kind::String => write_bytes(Text::deserialize(json)?.0.as_bytes(), self.out),
            Kind::Bytes => write_bytes(&base64(&Text::deserialize(json)?.0)?, self.out),
            Kind::Decimal(scale) => {
                let text = <&RawValue>::deserialize(json)?.get();
                let unfit = || Error::custom(format_args!("{text:.100} is not a decimal of scale {scale}"));
                let bytes = match serde_json::from_str(text) {
                    Ok(Text(text)) => base64(&text)?,
                    Err(_) => unscaled(text, scale).ok_or_else(unfit)?,
                };
                if !is_avro_scale(scale) {
                    write_long(scale, self.out); // Avro's `decimal` cannot have this scale, so each value has it.
                }
                write_bytes(&bytes, self.out);
            }
            Kind::Array(_) | Kind::Entry(_) => json.deserialize_seq(self)?, // An `Entry` is `[key, value]`.
            Kind::Map(_) | Kind::Struct(_) => json.deserialize_map(self)?,
        }
        Ok(())
    }

    /// The converter writes all fields in order. Another producer may not.
    fn fields<'de, A: MapAccess<'de>>(mut self, mut fields: &[(String, Type)], mut json: A) -> Result<(), A::Error> {
        let in_field = |name: &str, error: &dyn fmt::Display| Error::custom(format_args!("field {name:?}: {error}"));
        let mut early = Vec::new(); // The fields from the first one that is out of order, as JSON text.
        while let Some(Text(name)) = json.next_key()? {
            match fields.split_first().filter(|((next, _), _)| *next == name && early.is_empty()) {
                Some(((_, of), rest)) => {
                    json.next_value_seed(self.child(of)).map_err(|error| in_field(&name, &error))?;
                    fields = rest;
                }
                None => early.push((name, json.next_value::<&RawValue>()?.get())),
            }
        }
        for (name, of) in fields {
            let given = early.iter().position(|(own, _)| own == name).map(|index| early.swap_remove(index).1);
            let text = given.or(of.default.as_deref()).unwrap_or("null");
            if given.is_none() {
                self.default_bytes.set(self.default_bytes.get() + text.len());
            }
            if self.default_bytes.get() > MAX_DEFAULT_BYTES {
                return Err(Error::custom("the defaults of omitted fields exceed 1 MiB; write those fields"));
            }
            self.child(of).write_text(text).map_err(|error| in_field(name, &error))?;
        }
        early.first().map_or(Ok(()), |(name, _)| Err(in_field(name, &"it is repeated, or not in the schema")))
    }
}

/// Each item is a block of count 1, because their number is not known in advance. A count of 0 ends the blocks.
impl<'de> Visitor<'de> for Writer<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self.of.kind, Kind::Array(_) | Kind::Entry(_)) { "an array" } else { "an object" })
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        write_long(0, self.out);
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        write_long(1, self.out);
        self.write(json)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut json: A) -> Result<(), A::Error> {
        match &self.of.kind {
            Kind::Array(of) => loop {
                write_long(1, self.out);
                if json.next_element_seed(self.child(of))?.is_none() {
                    self.out.pop(); // Takes back the count of an item that did not come.
                    write_long(0, self.out);
                    return Ok(());
                }
            },
            Kind::Entry(parts) => parts.iter().try_for_each(|(name, of)| {
                let part = json.next_element_seed(self.child(of))?;
                part.ok_or_else(|| Error::custom(format_args!("an entry of a map has no {name}")))
            }),
            _ => Err(Error::custom("expected an object")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut json: A) -> Result<(), A::Error> {
        match &self.of.kind {
            Kind::Struct(fields) => self.fields(fields, json),
            Kind::Map(of) => {
                while let Some(Text(key)) = json.next_key()? {
                    write_long(1, self.out);
                    write_bytes(key.as_bytes(), self.out);
                    json.next_value_seed(self.child(of))?;
                }
                write_long(0, self.out);
                Ok(())
            }
            _ => Err(Error::custom("expected an array")),
        }
    }
}
