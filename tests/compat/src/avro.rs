//! The Avro schema of an input topic, whose second version appears while the job is down.
//!
//! That version renames the field `line`. Only a job that has kept its stored reader schema still finds it.

use ratified_servers::proxy::{HttpProxy, Response};
use serde_json::{Value, json};

pub(crate) fn schema(version: u32) -> Value {
    let line = match version {
        1 => json!({"name": "line", "type": "string", "default": ""}),
        _ => json!({"name": "text", "type": "string", "default": "", "aliases": ["line"]}),
    };
    let document = json!(["null", {"type": "string", "connect.name": "io.debezium.data.Json"}]);
    json!({"type": "record", "name": "Quake", "fields": [line,
        {"name": "document", "type": document, "default": null}]})
}

/// Starts a Schema Registry that has the versions up to `latest`. The id of each is its version.
pub(crate) fn registry(latest: u32) -> HttpProxy {
    HttpProxy::start(move |request| {
        let id = request.path.strip_prefix("/schemas/ids/").map_or(latest, |id| id.parse().unwrap());
        let body = json!({"id": id, "version": id, "schema": schema(id).to_string()});
        Ok(Response::new(200, "application/json", body.to_string()))
    })
}
