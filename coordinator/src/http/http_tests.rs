//! Checks that `openapi.json` and the route table describe the same API.

use std::collections::BTreeSet;

use ratified_protocol::Code;
use serde_json::{Value, json};

use super::{
    handlers::server_info::OPENAPI,
    middleware::permissions::RequiredPermission,
    routes,
    routes::{BodyKind, Handler, RESOURCES, Resource},
};

fn openapi_document() -> Value {
    serde_json::from_str(OPENAPI).unwrap()
}

/// Returns each operation of the document as (`METHOD path`, path, operation object).
fn operations(document: &Value) -> Vec<(String, &str, &Value)> {
    let paths = document["paths"].as_object().unwrap();
    let methods = ["get", "put", "post", "delete", "patch", "head", "options", "trace"];
    let mut operations = Vec::new();
    for (path, item) in paths {
        for (method, operation) in item.as_object().unwrap().iter().filter(|(m, _)| methods.contains(&m.as_str())) {
            operations.push((format!("{} {path}", method.to_uppercase()), path.as_str(), operation));
        }
    }
    operations
}

/// Returns each route as (`METHOD path`, route).
fn all_routes() -> Vec<(String, &'static routes::Route)> {
    let with_path = |resource: &'static Resource| {
        resource.routes.iter().map(|route| (format!("{} {}", route.method, resource.path), route))
    };
    RESOURCES.iter().flat_map(with_path).collect()
}

#[test]
fn openapi_and_route_table_have_the_same_operations() {
    let document = openapi_document();
    let documented: BTreeSet<_> = operations(&document).into_iter().map(|(name, ..)| name).collect();
    let routed: BTreeSet<_> = all_routes().into_iter().map(|(name, _)| name).collect();
    assert_eq!(documented, routed);
}

#[test]
fn openapi_lists_exactly_the_problem_codes() {
    let document = openapi_document();
    let documented: Vec<_> = document["components"]["schemas"]["Code"]["enum"].as_array().unwrap().iter().collect();
    let codes: Vec<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
    assert_eq!(documented, codes);
    // The description of each error response lists its codes, separated by commas. Each code must exist, and have the
    // status of that response.
    for (name, _, operation) in operations(&document) {
        for (status, response) in
            operation["responses"].as_object().unwrap().iter().filter(|(s, _)| !s.starts_with('2'))
        {
            for code in response["description"].as_str().unwrap().split(", ") {
                let known = Code::ALL.iter().find(|c| c.as_str() == code).unwrap_or_else(|| panic!("{name}: {code}"));
                // The HTTP parser has its own statuses for an oversized URI and oversized headers.
                let is_parser_status = *known == Code::TooLarge && matches!(status.as_str(), "414" | "431");
                assert!(known.status().to_string() == *status || is_parser_status, "{name}: {status} {code}");
            }
        }
    }
}

#[test]
fn openapi_and_route_table_accept_the_same_parameters() {
    let document = openapi_document();
    // A parameter is written either in place, or as a `$ref` to another part of the document.
    let resolve_ref = |value: &Value| match value["$ref"].as_str() {
        Some(path) => document.pointer(path.strip_prefix('#').unwrap()).unwrap().clone(),
        None => value.clone(),
    };
    for (name, path, operation) in operations(&document) {
        let operation_params = operation["parameters"].as_array().into_iter().flatten();
        let path_item_params = document["paths"][path]["parameters"].as_array().into_iter().flatten();
        let params: Vec<Value> = operation_params.chain(path_item_params).map(resolve_ref).collect();
        let names_in = |location: &str| -> BTreeSet<String> {
            let matching = params.iter().filter(|p| p["in"] == location);
            matching.map(|p| p["name"].as_str().unwrap().to_owned()).collect()
        };
        let (_, route) = all_routes().into_iter().find(|(route_name, _)| *route_name == name).unwrap();
        let query: BTreeSet<String> = route.query_params.iter().map(|q| (*q).to_owned()).collect();
        assert_eq!(names_in("query"), query, "{name}");
        let segments: BTreeSet<String> =
            path.split('/').filter_map(|s| Some(s.strip_prefix('{')?.strip_suffix('}')?.to_owned())).collect();
        assert_eq!(names_in("path"), segments, "{name}");
        assert_eq!(operation["requestBody"].is_object(), route.body != BodyKind::Empty, "{name}");
        // A route that uses the store accepts `Ratified-Known`, which names the store that the caller last used. It
        // fails with `STORE_CHANGED` if that store was replaced or rolled back.
        let uses_store = !matches!(route.handler, Handler::ServerInfo(_));
        let header = BTreeSet::from_iter(uses_store.then(|| "Ratified-Known".to_owned()));
        assert_eq!(names_in("header"), header, "{name}");
        let documents_store_changed =
            operation["responses"]["409"]["description"].as_str().is_some_and(|d| d.contains("STORE_CHANGED"));
        assert_eq!(documents_store_changed, uses_store, "{name}");
    }
}

#[test]
fn openapi_and_route_table_require_the_same_permissions() {
    let document = openapi_document();
    let mut public = Vec::new();
    for (name, _, operation) in operations(&document) {
        let (_, route) = all_routes().into_iter().find(|(route_name, _)| *route_name == name).unwrap();
        // Map the route's permission to the scopes that the document must require of a token. `None` means that no
        // token is needed, and an empty list that any valid token will do.
        let scopes = match route.permission {
            RequiredPermission::Public => None,
            RequiredPermission::Authenticated => Some(json!([])),
            RequiredPermission::List | RequiredPermission::OperatorList | RequiredPermission::Read => {
                Some(json!(["read"]))
            }
            RequiredPermission::Write => Some(json!(["write"])),
            RequiredPermission::Enlist => Some(json!(["write", "enlist"])),
            RequiredPermission::Apply | RequiredPermission::ApplyAsNamedInBody | RequiredPermission::Decisions => {
                Some(json!(["apply"]))
            }
            RequiredPermission::OperateClient | RequiredPermission::OperateParticipant => Some(json!(["operate"])),
            RequiredPermission::Metrics => Some(json!(["metrics"])),
            RequiredPermission::Admin => Some(json!(["admin"])),
        };
        let expected = scopes.map_or(json!([]), |scopes| json!([{"token": scopes}]));
        assert_eq!(operation["security"], expected, "{name}");
        if route.permission == RequiredPermission::Public {
            public.push(name);
        }
    }
    assert_eq!(public, ["GET /healthz", "GET /openapi.json", "GET /readyz"]);
}

#[test]
fn every_openapi_reference_resolves() {
    fn check_refs(document: &Value, value: &Value) {
        match value {
            Value::Object(members) => {
                if let Some(Value::String(path)) = members.get("$ref") {
                    assert!(document.pointer(path.strip_prefix('#').unwrap()).is_some(), "{path}");
                }
                members.values().for_each(|v| check_refs(document, v));
            }
            Value::Array(items) => items.iter().for_each(|v| check_refs(document, v)),
            _ => {}
        }
    }
    let document = openapi_document();
    check_refs(&document, &document);
}
