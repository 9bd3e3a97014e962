//! Kafka Connect's schemas, and their Avro form as Connect's Avro converters map them.

use serde_json::{Value, json};

use crate::schema::{DEBEZIUM_DECIMAL, member, text};

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
/// Connect does not always state a precision, and reading needs none.
pub(super) const MAX_DIGITS: u32 = 1000;

#[derive(Debug)]
pub(super) struct Type {
    pub(super) kind: Kind,
    pub(super) is_optional: bool,
    /// As JSON. It stands for a field that the payload lacks, but not for a null.
    pub(super) default: Option<String>,
    name: Option<String>,
}

#[derive(Debug)]
pub(super) enum Kind {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes,
    /// With its scale.
    Decimal(i64),
    Array(Box<Type>),
    /// With string keys. Any other map is an array of entries.
    Map(Box<Type>),
    /// Written as `[key, value]`.
    Entry(Vec<(String, Type)>),
    Struct(Vec<(String, Type)>),
}

/// Whether Avro's `decimal` can have this scale. Any other is stored with each value.
pub(super) fn is_avro_scale(scale: i64) -> bool {
    (0..=MAX_DIGITS.into()).contains(&scale)
}

impl Type {
    pub(super) fn of(schema: &Value) -> Result<Self, String> {
        let name = text(schema, "name").ok();
        let child = |key| Self::of(member(schema, key)?);
        let kind = match text(schema, "type")? {
            "boolean" => Kind::Boolean,
            "int8" | "int16" | "int32" => Kind::Int,
            "int64" => Kind::Long,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "string" => Kind::String,
            "bytes" if name == Some(DECIMAL) => {
                let scale = text(member(schema, "parameters")?, "scale")?;
                Kind::Decimal(scale.parse::<i32>().map_err(|_| format!("{scale:?} is not a scale"))?.into())
            }
            "bytes" => Kind::Bytes,
            "array" => Kind::Array(child("items")?.into()),
            "map" => match (child("keys")?, child("values")?) {
                (Self { kind: Kind::String, .. }, values) => Kind::Map(values.into()),
                (keys, values) => {
                    let kind = Kind::Entry(vec![("key".to_owned(), keys), ("value".to_owned(), values)]);
                    Kind::Array(Self { kind, is_optional: false, default: None, name: None }.into())
                }
            },
            "struct" => {
                let fields = member(schema, "fields")?.as_array().ok_or("\"fields\" is not a list")?;
                let field = |field| Ok((text(field, "field")?.to_owned(), Self::of(field)?));
                Kind::Struct(fields.iter().map(field).collect::<Result<_, String>>()?)
            }
            other => return Err(format!("{other:?} is not a type of Kafka Connect")),
        };
        Ok(Self {
            kind,
            is_optional: schema.get("optional") == Some(&Value::Bool(true)),
            default: schema.get("default").map(Value::to_string),
            name: name.map(str::to_owned),
        })
    }

    pub(super) fn to_avro(&self) -> Value {
        let primitive = |name| json!({"type": name, "connect.name": self.name});
        let value = match &self.kind {
            Kind::Boolean => primitive("boolean"),
            Kind::Int => primitive("int"),
            Kind::Long => primitive("long"),
            Kind::Float => primitive("float"),
            Kind::Double => primitive("double"),
            Kind::String => primitive("string"),
            Kind::Bytes => primitive("bytes"),
            Kind::Decimal(scale) if is_avro_scale(*scale) => {
                json!({"type": "bytes", "logicalType": "decimal", "precision": MAX_DIGITS, "scale": scale})
            }
            Kind::Decimal(_) => json!({
                "type": "record",
                "name": DEBEZIUM_DECIMAL,
                "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}],
            }),
            Kind::Array(items) => json!({"type": "array", "items": items.to_avro()}),
            Kind::Map(values) => json!({"type": "map", "values": values.to_avro()}),
            Kind::Entry(fields) | Kind::Struct(fields) => {
                let fields =
                    Vec::from_iter(fields.iter().map(|(name, field)| json!({"name": name, "type": field.to_avro()})));
                json!({"type": "record", "name": self.name.as_deref().unwrap_or("ConnectDefault"), "fields": fields})
            }
        };
        if self.is_optional { json!(["null", value]) } else { value }
    }
}
