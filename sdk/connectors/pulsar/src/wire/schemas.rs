//! Requests to the brokers' schema registry.

use magnetar_proto::pb::{self, ServerError};

use super::{Client, command, retrying};
use crate::{
    PulsarSchema,
    error::{Error, Result},
    schema::{version_bytes, version_of},
    topic::Topic,
};

impl Client {
    /// A version of a topic's schema, or else the newest. `None` if there is none.
    pub(crate) async fn schema(&self, topic: &Topic, version: Option<u64>) -> Result<Option<(u64, PulsarSchema)>> {
        let attempt = || async {
            let (_, connection) = self.service().await?;
            let request_id = connection.new_id();
            let request = pb::CommandGetSchema {
                request_id,
                topic: topic.to_string(),
                schema_version: version.map(version_bytes),
            };
            let response = connection.request(request_id, &command!(GetSchema, get_schema: request));
            let response = response.await?.get_schema_response.unwrap_or_default();
            match Error::check(response.error_code, response.error_message.as_deref()) {
                Err(error) if error.is(ServerError::TopicNotFound) => return Ok(None),
                checked => checked?,
            }
            Ok(version_of(response.schema_version.as_ref()).zip(response.schema.and_then(PulsarSchema::from_wire)))
        };
        let found = retrying(self.pulsar.timeout, attempt).await;
        found.map_err(|error| error.during(format!("cannot read the schema of {topic}")))
    }

    /// The version of a schema in a topic that has a producer. The broker adds it if it is new and compatible.
    pub(crate) async fn register(&self, partition: &Topic, schema: &PulsarSchema) -> Result<Option<u64>> {
        let attempt = || async {
            let connection = self.broker_of(partition).await?;
            let request_id = connection.new_id();
            let topic = partition.to_string();
            let request =
                pb::CommandGetOrCreateSchema { request_id, topic, schema: schema.to_wire(), producer_name: None };
            let response = connection.request(request_id, &command!(GetOrCreateSchema, get_or_create_schema: request));
            let response = response.await?.get_or_create_schema_response.unwrap_or_default();
            match Error::check(response.error_code, response.error_message.as_deref()) {
                // The broker has unloaded the topic.
                Err(error) if error.is(ServerError::TopicNotFound) => Err(Error::Unavailable(error.to_string())),
                checked => checked.map(|()| version_of(response.schema_version.as_ref())),
            }
        };
        let version = retrying(self.pulsar.timeout, attempt).await;
        version.map_err(|error| error.during(format!("cannot add a schema of type {schema} to {}", partition.whole())))
    }
}
