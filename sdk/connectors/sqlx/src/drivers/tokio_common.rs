//! What the drivers that build on tokio-postgres share.

use std::error::Error;

use ratified_runtime::BoxError;
use tokio_postgres::{Client, SimpleQueryMessage, error::DbError, types::WrongType};

use crate::{DriverError, ServerError};

/// tokio-postgres shows the kind of an error only in its text. These errors have no source.
const OUTAGES: [&str; 2] = ["connection closed", "timeout waiting for server"];
const OUTAGES_WITH_SOURCE: [&str; 2] = ["error communicating with the server", "error connecting to server"];
/// The source of a deserialization error can be an unexpected end of file, which is no outage here.
const WRONG_RESULTS: [&str; 3] =
    ["error deserializing column", "invalid column `", "query returned an unexpected number"];

pub(super) async fn query(client: &Client, sql: &str) -> Result<Vec<String>, BoxError> {
    let mut values = Vec::new();
    for message in client.simple_query(sql).await? {
        let SimpleQueryMessage::Row(row) = message else { continue };
        for column in 0..row.len() {
            values.push(row.try_get(column)?.unwrap_or_default().to_owned());
        }
    }
    Ok(values)
}

pub(super) fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
    if let Some(error) = error.downcast_ref::<DbError>() {
        let fields = [error.routine(), error.where_(), error.schema(), error.table(), error.column()];
        let [routine, context, schema, table, column] = fields.map(|field| field.map(str::to_owned));
        let required = ServerError::new(error.code().code(), error.message());
        return Some(ServerError { routine, context, schema, table, column, ..required }.into());
    }
    let text = error.to_string();
    if OUTAGES.contains(&text.as_str()) || OUTAGES_WITH_SOURCE.iter().any(|start| text.starts_with(start)) {
        return Some(DriverError::Unavailable);
    }
    if WRONG_RESULTS.iter().any(|start| text.starts_with(start)) {
        return Some(DriverError::Other);
    }
    let Some(source) = error.source() else { return error.is::<tokio_postgres::Error>().then_some(DriverError::Other) };
    if text.starts_with("error serializing parameter") {
        // A parameter of the wrong type would reject every record.
        return Some(if source.is::<WrongType>() { DriverError::Other } else { DriverError::InvalidValue });
    }
    if !text.starts_with("error encoding message") && !text.starts_with("error parsing response") {
        return None;
    }
    // The count overflows in the request, or already in the server's description of the statement.
    let details = source.to_string();
    let is_overflow = details.contains("value too large to transmit") || details.contains("parameters is not drained");
    is_overflow.then_some(DriverError::TooManyParameters)
}
