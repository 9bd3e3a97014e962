//! Checks HTTP statuses against `coordinator/openapi.json`. The [`raw`](crate::raw) client checks every response, so an
//! undocumented status fails the test that caused it.

use std::sync::LazyLock;

use serde_json::Value;

static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../coordinator/openapi.json")).expect("the document is JSON")
});

/// The statuses that any request may get, even on an undocumented path or with malformed headers.
const GENERIC_STATUSES: [u16; 5] = [400, 404, 414, 429, 431];

/// Returns whether the OpenAPI document allows this status for a request. `target` may include a query string.
pub fn is_documented(method: &str, target: &str, status: u16) -> bool {
    let path = target.split('?').next().unwrap_or_default();
    let mut paths = DOCUMENT["paths"].as_object().into_iter().flatten();
    let Some((_, operations)) = paths.find(|(template, _)| matches_template(template, path)) else {
        return GENERIC_STATUSES.contains(&status);
    };
    let method = if method == "HEAD" { "get".to_owned() } else { method.to_lowercase() };
    match operations.get(&method) {
        Some(operation) => operation["responses"].get(status.to_string()).is_some(),
        None if method == "options" => status == 204 || GENERIC_STATUSES.contains(&status) || status == 403,
        None => status == 405 || GENERIC_STATUSES.contains(&status),
    }
}

/// Returns whether a path matches a template such as `/v1/clients/{clientName}/open`.
fn matches_template(template: &str, path: &str) -> bool {
    let template: Vec<_> = template.split('/').collect();
    let path: Vec<_> = path.split('/').collect();
    let same = |(template, part): (&&str, &&str)| template == part || (template.starts_with('{') && !part.is_empty());
    template.len() == path.len() && template.iter().zip(&path).all(same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_looked_up_by_path_and_method() {
        let txn = "/v1/clients/c/txns/0190f2c4-7a61-7000-8000-000000000001";
        for (method, target, status, expected) in [
            ("PUT", txn, 201, true),
            ("GET", txn, 201, false),
            ("GET", &format!("{txn}?waitMs=1"), 410, true),
            ("HEAD", txn, 200, true),
            ("DELETE", txn, 405, true),
            ("DELETE", txn, 200, false),
            ("POST", "/v1/nowhere", 404, true),
            ("POST", "/v1/nowhere", 200, false),
            ("GET", "/v1/clients//txns", 404, true),
            ("GET", "/healthz", 503, false),
        ] {
            assert_eq!(is_documented(method, target, status), expected, "{method} {target} {status}");
        }
    }
}
