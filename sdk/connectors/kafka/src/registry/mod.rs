//! Values in the framing of a Confluent-compatible Schema Registry: a zero byte, a four-byte schema id and the payload.

mod client;
mod connect;
mod read;
mod schemas;
mod write;

pub use self::{client::SchemaRegistry, write::RegistrySchema};
pub(crate) use self::{schemas::Schemas, write::Framing};

/// The registry's name for a schema language.
const AVRO: &str = "AVRO";
const JSON: &str = "JSON";
