//! Serializes one value as the text that its column's type parses.
//!
//! The serializer writes scalars and arrays. It returns `Problem::Unexpected` for any other value, which `convert` then
//! tries to write by way of its JSON.

use std::{
    any::type_name,
    borrow::Cow,
    fmt::Display,
    io::Write as _,
    rc::Rc,
    sync::Arc,
    time::{Duration, SystemTime},
};

use ratified_runtime::{
    author::json_line,
    spi::{JsonNumber, document::is_json as holds_json, is_rounded_float},
    value::SharedText,
};
use serde::{
    Serialize, Serializer,
    de::DeserializeOwned,
    ser::{Error as _, Impossible, SerializeSeq, SerializeTuple},
};

use super::exact::Coercion;
use crate::sink::{
    columns::{Column, Kind},
    text,
};

const JULIAN_DAY_OF_1970: u64 = 2_440_588;

#[derive(Debug, thiserror::Error)]
pub(in crate::sink) enum Problem {
    /// The record's content is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The record's type does not match the table.
    #[error("{0}")]
    Mismatch(String),
    /// The record's fault if the column accepts other records, and otherwise a mismatch.
    #[error("{why}")]
    Doubtful { column: String, why: String },
    /// A value of the wrong kind. A field replaces this with one of the other variants.
    #[error("the record is {0}; map it to a struct whose fields are named after the columns")]
    Unexpected(&'static str),
}

impl Problem {
    pub(super) fn of_column(column: &str, why: String, may_vary: bool) -> Self {
        if may_vary { Self::Doubtful { column: column.to_owned(), why } } else { Self::Mismatch(why) }
    }
}

impl serde::ser::Error for Problem {
    fn custom<T: Display>(message: T) -> Self {
        Self::Invalid(message.to_string())
    }
}

/// Whether `T` is `U` or a reference to it. Serde's types need not be `'static`, so they have no `TypeId`.
pub(super) fn is_type<T: ?Sized, U: ?Sized>() -> bool {
    type_name::<T>().trim_start_matches('&') == type_name::<U>()
}

fn is_str_pointer<T: ?Sized>() -> bool {
    is_type::<T, Box<str>>() || is_type::<T, Arc<str>>() || is_type::<T, Rc<str>>()
}

macro_rules! unexpected {
    ($found:expr => $output:ty: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, Problem> { Err(Problem::Unexpected($found)) })*
    };
}
pub(super) use unexpected;

/// The place of one value in a row, or of one element in an array.
pub(super) struct Cell<'a> {
    out: &'a mut Vec<u8>,
    kind: Kind,
    /// Set if the column is an array.
    delimiter: Option<u8>,
    is_element: bool,
    /// How the column's type changes values, for example by rounding. A value that it would change is rejected.
    coercion: Coercion,
    /// `serde_json::Value::Null` is NULL in a JSON column, and not the document `null`.
    is_null_missing: bool,
}

impl<'a> Cell<'a> {
    #[inline]
    pub(super) fn of_column(out: &'a mut Vec<u8>, column: &Column, is_null_missing: bool) -> Self {
        let Column { kind, delimiter, coercion, .. } = *column;
        Self { out, kind, delimiter, is_element: false, coercion, is_null_missing }
    }

    #[inline]
    pub(super) fn of_text(out: &'a mut Vec<u8>) -> Self {
        let coercion = Coercion::None;
        Self { out, kind: Kind::Text, delimiter: None, is_element: false, coercion, is_null_missing: false }
    }

    #[inline]
    fn check(&self, text: &str) -> Result<(), Problem> {
        self.reject(text, self.coercion.change(text))
    }

    #[inline]
    fn reject(&self, text: &str, change: Option<String>) -> Result<(), Problem> {
        // A whole array that is given as a string is left to the server.
        let is_scalar = self.delimiter.is_none() || self.is_element;
        let Some(change) = change.filter(|_| is_scalar) else { return Ok(()) };
        Err(Problem::Invalid(format!(
            "the column cannot hold {text:.100}, and would {change}; change the value or the column, or set \
             coerce_values(true)"
        )))
    }

    /// The kind of this value. A whole array may be given as a string, but as no other scalar.
    #[inline]
    fn kind(&self) -> Kind {
        if self.delimiter.is_some() && !self.is_element { Kind::Other } else { self.kind }
    }

    #[inline]
    pub(super) fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
        match value.serialize(&mut *self) {
            Err(Problem::Unexpected(found)) => self.convert(value, found),
            written => written,
        }
    }

    /// Writes a value that the serializer has rejected as `found`, or fails with that error again.
    fn convert<T: Serialize + ?Sized>(&mut self, value: &T, found: &'static str) -> Result<(), Problem> {
        if let Some(number) = JsonNumber::of(value).filter(|_| !matches!(self.kind(), Kind::Json | Kind::Bytes)) {
            return number.serialize(self);
        }
        let mut json = Vec::new();
        let serialized = json_line(value, &mut json);
        // Removes the line end.
        json.pop();
        let is_string =
            is_type::<T, String>() || is_type::<T, str>() || is_type::<T, Cow<'_, str>>() || is_type::<T, SharedText>();
        match self.kind() {
            // A string holds the document's text, so the quotes and escapes that `json_line` has added are removed.
            Kind::Json if is_string => self.text(parse::<String>(&json, found)?.as_bytes()),
            // A `str` behind a pointer is treated the same if it holds JSON, and otherwise becomes a JSON string.
            Kind::Json if is_str_pointer::<T>() && parse(&json, found).is_ok_and(|text: String| holds_json(&text)) => {
                self.text(parse::<String>(&json, found)?.as_bytes())
            }
            Kind::Json => serialized.map_err(Problem::custom).and_then(|()| self.text(&json)),
            Kind::Bytes => self.serialize_bytes(&parse::<Vec<u8>>(&json, found)?),
            Kind::Interval if json.starts_with(b"{") => {
                let time: Duration = parse(&json, found)?;
                self.text(clock(time.as_secs(), time.subsec_nanos()).as_bytes())
            }
            // The signed durations of `chrono` and `time`.
            Kind::Interval if json.starts_with(b"[") => {
                let (seconds, nanos): (i64, i32) = parse(&json, found)?;
                let total = i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
                let sign = if total < 0 { "-" } else { "" };
                let length = total.unsigned_abs();
                let time = clock((length / 1_000_000_000) as u64, (length % 1_000_000_000) as u32);
                self.text(format!("{sign}{time}").as_bytes())
            }
            Kind::Timestamp if json.starts_with(b"{") => {
                let time = parse::<SystemTime>(&json, found)?.duration_since(SystemTime::UNIX_EPOCH);
                let time = time.map_err(Problem::custom)?;
                let day = JULIAN_DAY_OF_1970 + time.as_secs() / 86_400;
                let second = time.as_secs() % 86_400;
                self.text(format!("J{day}T{}+00", clock(second, time.subsec_nanos())).as_bytes())
            }
            _ => Err(Problem::Unexpected(found)),
        }
    }

    #[inline]
    fn text(&mut self, value: &[u8]) -> Result<(), Problem> {
        if !self.is_element {
            return text::escape(value, self.out).map_err(Problem::custom);
        }
        self.out.push(b'"');
        for byte in value {
            if matches!(byte, b'"' | b'\\') {
                self.out.extend_from_slice(b"\\\\");
            }
            text::escape(&[*byte], self.out).map_err(Problem::custom)?;
        }
        self.out.push(b'"');
        Ok(())
    }

    #[inline]
    fn integer(&mut self, value: impl itoa::Integer) -> Result<(), Problem> {
        if !matches!(self.kind(), Kind::Integer | Kind::Number | Kind::Text) {
            return Err(Problem::Unexpected("an integer"));
        }
        let mut buffer = itoa::Buffer::new();
        let text = buffer.format(value);
        self.reject(text, self.coercion.change_of_integer(text))?;
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn float(&mut self, value: impl Display + Into<f64> + zmij::Float) -> Result<(), Problem> {
        if !matches!(self.kind(), Kind::Number | Kind::Text) {
            return Err(Problem::Unexpected("a floating-point number"));
        }
        if matches!(self.coercion, Coercion::Float(_)) {
            // `zmij` is several times faster than `Display`, but may print an exponent. `binary` sends such values as
            // text, which is slower, so those are left to `Display`, which never prints one.
            let mut buffer = zmij::Buffer::new();
            let text = buffer.format(value);
            if !text.contains('e') {
                self.out.extend_from_slice(text.strip_suffix(".0").unwrap_or(text).as_bytes());
                return Ok(());
            }
        }
        let start = self.out.len();
        let wide = value.into();
        write!(self.out, "{value}").map_err(Problem::custom)?;
        if !matches!(self.coercion, Coercion::Numeric(_)) {
            return Ok(());
        }
        if is_rounded_float(wide) {
            return Err(Problem::Invalid(format!("the float {value} has lost digits; use a decimal type or a string")));
        }
        // Arithmetic leaves noise after 15 digits, as in 0.1 + 0.2, so a value also fits if its first 15 do. That
        // applies only below 1e9, where those digits include at least six decimal places.
        let text = str::from_utf8(self.out.get(start..).unwrap_or_default()).unwrap_or_default();
        self.check(text).or_else(|changed| {
            if wide.abs() < 1e9 { self.check(&format!("{wide:.14e}")).map_err(|_| changed) } else { Err(changed) }
        })
    }
}

fn parse<T: DeserializeOwned>(json: &[u8], found: &'static str) -> Result<T, Problem> {
    serde_json::from_slice(json).map_err(|_| Problem::Unexpected(found))
}

fn clock(seconds: u64, nanos: u32) -> String {
    format!("{:02}:{:02}:{:02}.{nanos:09}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Arrow and `jiff` write a negative duration as `-P1DT2S`. The server reads only `P-1DT-2S`.
fn with_negative_parts(duration: &str) -> String {
    let mut text = String::new();
    for next in duration.chars().skip(1) {
        if next.is_ascii_digit() && text.ends_with(|last: char| last.is_ascii_alphabetic()) {
            text.push('-');
        }
        text.push(next);
    }
    text
}

macro_rules! numbers {
    ($write:ident: $($method:ident($number:ty)),*) => {
        $(#[inline] fn $method(self, value: $number) -> Result<(), Problem> { self.$write(value) })*
    };
}

type Never = Impossible<(), Problem>;
const VARIANT: &str = "an enum variant with data";

impl<'a> Serializer for &'a mut Cell<'_> {
    type Ok = ();
    type Error = Problem;
    type SerializeSeq = Array<'a>;
    type SerializeTuple = Array<'a>;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    numbers!(float: serialize_f32(f32), serialize_f64(f64));
    numbers!(integer: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    numbers!(integer: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64));
    numbers!(integer: serialize_i128(i128), serialize_u128(u128));
    unexpected!("a map" => Never: serialize_map(Option<usize>));
    unexpected!("a struct" => Never: serialize_struct(&'static str, usize),
        serialize_tuple_struct(&'static str, usize));
    unexpected!(VARIANT => Never: serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize));

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<(), Problem> {
        Err(Problem::Unexpected(VARIANT))
    }

    fn serialize_bool(self, value: bool) -> Result<(), Problem> {
        match self.kind() {
            Kind::Bool | Kind::Text => self.text(if value { b"true" } else { b"false" }),
            _ => Err(Problem::Unexpected("a boolean")),
        }
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), Problem> {
        match self.kind() {
            Kind::Json => Err(Problem::Unexpected("a string")),
            Kind::Bytes => self.serialize_bytes(value.as_bytes()),
            Kind::Interval if value.starts_with("-P") => self.text(with_negative_parts(value).as_bytes()),
            _ => self.check(value).and_then(|()| self.text(value.as_bytes())),
        }
    }

    fn serialize_char(self, value: char) -> Result<(), Problem> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<(), Problem> {
        self.serialize_str(variant)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Problem> {
        if self.kind() != Kind::Bytes {
            return Err(Problem::Unexpected("a byte string"));
        }
        if self.is_element {
            // The array syntax removes one more backslash.
            self.out.extend_from_slice(b"\\\\");
        }
        text::hex(value, self.out);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Problem> {
        self.out.extend_from_slice(if self.is_element { b"NULL" } else { text::NULL });
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Problem> {
        if self.kind() == Kind::Json && !self.is_null_missing { self.text(b"null") } else { self.serialize_none() }
    }

    fn serialize_unit_struct(self, _: &str) -> Result<(), Problem> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Problem> {
        self.write(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Problem> {
        self.write(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Array<'a>, Problem> {
        // Only an array column takes a list of elements. A JSON or `bytea` value is a whole, which `convert` writes.
        if self.delimiter.is_none() || matches!(self.kind(), Kind::Json | Kind::Bytes) {
            return Err(Problem::Unexpected("a sequence"));
        }
        self.out.push(b'{');
        Ok(Array { element: Cell { out: self.out, is_element: true, ..*self }, separator: None })
    }

    fn serialize_tuple(self, length: usize) -> Result<Array<'a>, Problem> {
        self.serialize_seq(Some(length))
    }
}

pub(super) struct Array<'a> {
    element: Cell<'a>,
    /// Precedes the next element.
    separator: Option<u8>,
}

impl SerializeSeq for Array<'_> {
    type Ok = ();
    type Error = Problem;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
        if let Some(separator) = self.separator {
            self.element.out.push(separator);
        }
        self.separator = self.element.delimiter;
        self.element.write(value).map_err(|problem| match problem {
            Problem::Unexpected(_) => Problem::Unexpected("a sequence of another element type"),
            other => other,
        })
    }

    fn end(self) -> Result<(), Problem> {
        self.element.out.push(b'}');
        Ok(())
    }
}

impl SerializeTuple for Array<'_> {
    type Ok = ();
    type Error = Problem;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
        SerializeSeq::serialize_element(self, value)
    }

    fn end(self) -> Result<(), Problem> {
        SerializeSeq::end(self)
    }
}
