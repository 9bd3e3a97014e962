//! The dashboard: static files in the binary, which fetch their data through the HTTP API with the viewer's permissions.
//!
//! The dashboard loads nothing external and works by keyboard. Its overview covers the last hour. URLs include their filters,
//! so an alert can link to `/ui#/stuck?olderThanMs=600000`. A token is kept until the tab closes, and its permissions determine
//! the pages and buttons shown. "Stale" means that the coordinator has not responded for six seconds.
//!
//! The overview begins with the parked and paused jobs. It reads the same clients as the Jobs page, and says so if it cannot
//! read them all.
//!
//! # The Jobs page
//!
//! The page shows each job's position, last commit, owner and pending transactions. It groups clients by name:
//!
//! - `<job>.<topic>-<partition>` is a partition of a Kafka consumer group. A copy of the job commits all its partitions under
//!   its first one, so the others may show no current position. The job's `status` command shows each position.
//! - `<job>.<number>` and `<job>~<instance>` are workers of an engine or of a half message group.
//! - `<job>.<topic>-start` and `<job>.redrive` are helper clients, which do not count for the job's last commit.
//!
//! A whole transaction id finds unfinished and retained transactions. Eight or more of its characters find a last commit. The
//! page lists up to 20,000 clients. On a larger coordinator, search by the beginning of a name.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use bytes::Bytes;

/// Where it is.
pub(crate) const PATH: &str = "/ui";

/// What a page may do: run and show what comes from here, and ask here. No text becomes a script or markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // Asked for anew each time: a page and its scripts are of one version.
    (header::CACHE_CONTROL, "no-cache"),
];

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A file of the dashboard.
#[derive(Debug)]
pub(crate) struct File {
    name: &'static str,
    media_type: &'static str,
    text: &'static str,
}

macro_rules! file {
    ($name:literal, $media_type:expr) => {
        File { name: $name, media_type: $media_type, text: include_str!(concat!("files/", $name)) }
    };
}

static FILES: [File; 24] = [
    file!("index.html", HTML),
    file!("app.css", "text/css; charset=utf-8"),
    file!("icon.svg", "image/svg+xml"),
    file!("actions.js", SCRIPT),
    file!("api.js", SCRIPT),
    file!("app.js", SCRIPT),
    file!("audit.js", SCRIPT),
    file!("clients.js", SCRIPT),
    file!("cluster.js", SCRIPT),
    file!("components.js", SCRIPT),
    file!("dialog.js", SCRIPT),
    file!("dom.js", SCRIPT),
    file!("filters.js", SCRIPT),
    file!("format.js", SCRIPT),
    file!("grouping.js", SCRIPT),
    file!("interruptions.js", SCRIPT),
    file!("job-search.js", SCRIPT),
    file!("jobs.js", SCRIPT),
    file!("overview.js", SCRIPT),
    file!("participants.js", SCRIPT),
    file!("permissions.js", SCRIPT),
    file!("refresh.js", SCRIPT),
    file!("stuck.js", SCRIPT),
    file!("transaction.js", SCRIPT),
];

/// The file that a path leads to, if it is one of the dashboard.
pub(crate) fn file(path: &str) -> Option<&'static File> {
    let name = match path.strip_prefix(PATH)? {
        "" | "/" => "index.html",
        rest => rest.strip_prefix('/')?,
    };
    FILES.iter().find(|file| file.name == name)
}

impl File {
    /// The file, or that the caller's copy of it is still good.
    pub(crate) fn respond(&self, path: &str, asked: &HeaderMap) -> Response {
        let tag = format!("\"{:x}-{:08x}\"", self.text.len(), crc32fast::hash(self.text.as_bytes()));
        let known = asked.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).unwrap_or_default();
        let is_known = known.split(',').any(|known| known.trim().trim_start_matches("W/") == tag);
        let mut response = Response::new(Body::empty());
        if is_known {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if path == PATH {
            // Links are relative, so that any path prefix works. Without a trailing slash they start one level higher.
            *response.body_mut() = self.text.replace("=\"./", "=\"ui/").into();
        } else {
            *response.body_mut() = Bytes::from_static(self.text.as_bytes()).into();
        }
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.media_type));
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        // Hexadecimal digits are a header's value.
        if let Ok(tag) = HeaderValue::try_from(tag) {
            headers.insert(header::ETAG, tag);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_that_a_file_names_is_there_and_none_is_of_elsewhere() {
        let mut named = BTreeSet::from(["index.html"]);
        for File { name, text, .. } in &FILES {
            let quoted = text.split('"');
            named.extend(quoted.filter_map(|quoted| quoted.strip_prefix("./")));
            // The name of a namespace is an address that nobody asks.
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for foreign in ["://", "url(", "@import", "innerHTML", "style="] {
                assert!(!text.contains(foreign), "{name}: {foreign}");
            }
        }
        assert_eq!(named, FILES.iter().map(|file| file.name).collect());
    }

    #[test]
    fn only_the_dashboards_own_paths_lead_to_a_file() {
        let name = |path| file(path).map(|file| file.name);
        assert_eq!(
            [name("/ui"), name("/ui/"), name("/ui/app.js")],
            [Some("index.html"), Some("index.html"), Some("app.js")]
        );
        for path in ["/", "/uix", "/ui//app.js", "/ui/../ui/app.js", "/ui/%61pp.js", "/ui/nothing", "/v1"] {
            assert_eq!(name(path), None, "{path}");
        }
    }
}
