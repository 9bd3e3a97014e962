//! The web dashboard: static files that are embedded in the binary and served under `/ui`.
//!
//! `http/dispatch.rs` calls [`file()`] for a path that is no API route. The files need no token and load nothing from
//! other hosts. Their scripts fetch all data through the HTTP API, with the user's own permissions. Start reading the
//! scripts at `files/app.js`.
//!
//! # Behaviour
//!
//! - Every page works by keyboard.
//! - URLs include their filters, so an alert can link to `/ui#/stuck?olderThanMs=600000`.
//! - A token is kept until the tab closes. Its permissions determine the pages and buttons shown.
//! - "Stale" means that the coordinator has not responded for six seconds.
//! - The overview covers the last hour, and begins with the jobs that are parked (stopped by an error) or paused. It
//!   finds them in the list of clients, and shows a notice if it cannot read all of that list.
//!
//! # The Jobs page
//!
//! The page shows each job's position, last commit, owner and pending transactions. A job commits under one or more
//! names, called clients, which the page groups into jobs:
//!
//! - `<job>.<topic>-<partition>` is a partition of a Kafka consumer group. A process that reads several partitions
//!   commits them all under the first one's client, so the other clients may show no current position. The job's
//!   `status` command shows each position.
//! - `<job>.<number>` and `<job>~<instance>` are parallel workers, such as Flink subtasks or the producers of a group.
//! - `<job>.<topic>-start` and `<job>.redrive` are helper clients, which do not count for the job's last commit.
//!
//! A search for a whole transaction id finds unfinished and retained transactions. A part of an id, of eight or more
//! characters, is compared only with each client's last commit. The page lists up to 20,000 clients. On a larger
//! coordinator, search by the beginning of a name.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use bytes::Bytes;

/// The URL path under which the dashboard is served.
pub(crate) const PATH: &str = "/ui";

/// The Content Security Policy. A page may load resources from its own origin only, and send requests only there. The
/// Trusted Types directives prevent scripts from turning a string into markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

/// The headers of every response, apart from `Content-Type` and `ETag`.
const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // The browser must revalidate each file, so that it never mixes scripts of two versions after an upgrade.
    (header::CACHE_CONTROL, "no-cache"),
];

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

#[derive(Debug)]
pub(crate) struct File {
    name: &'static str,
    media_type: &'static str,
    text: &'static str,
}

macro_rules! embed {
    ($name:literal, $media_type:expr) => {
        File { name: $name, media_type: $media_type, text: include_str!(concat!("files/", $name)) }
    };
}

static FILES: [File; 24] = [
    embed!("index.html", HTML),
    embed!("app.css", "text/css; charset=utf-8"),
    embed!("icon.svg", "image/svg+xml"),
    embed!("actions.js", SCRIPT),
    embed!("api.js", SCRIPT),
    embed!("app.js", SCRIPT),
    embed!("audit.js", SCRIPT),
    embed!("clients.js", SCRIPT),
    embed!("cluster.js", SCRIPT),
    embed!("components.js", SCRIPT),
    embed!("dialog.js", SCRIPT),
    embed!("dom.js", SCRIPT),
    embed!("filters.js", SCRIPT),
    embed!("format.js", SCRIPT),
    embed!("grouping.js", SCRIPT),
    embed!("interruptions.js", SCRIPT),
    embed!("job-search.js", SCRIPT),
    embed!("jobs.js", SCRIPT),
    embed!("overview.js", SCRIPT),
    embed!("participants.js", SCRIPT),
    embed!("permissions.js", SCRIPT),
    embed!("refresh.js", SCRIPT),
    embed!("stuck.js", SCRIPT),
    embed!("transaction.js", SCRIPT),
];

/// Returns the file for a request's path, or `None` if the dashboard has no file there.
pub(crate) fn file(path: &str) -> Option<&'static File> {
    let name = match path.strip_prefix(PATH)? {
        "" | "/" => "index.html",
        rest => rest.strip_prefix('/')?,
    };
    FILES.iter().find(|file| file.name == name)
}

impl File {
    /// Responds to a request for `path` with this file, or with 304 Not Modified if the browser's copy is current.
    pub(crate) fn respond(&self, path: &str, request_headers: &HeaderMap) -> Response {
        let etag = format!("\"{:x}-{:08x}\"", self.text.len(), crc32fast::hash(self.text.as_bytes()));
        let if_none_match = request_headers.get(header::IF_NONE_MATCH);
        let cached_etags = if_none_match.and_then(|value| value.to_str().ok()).unwrap_or_default();
        let is_cached = cached_etags.split(',').any(|cached| cached.trim().trim_start_matches("W/") == etag);

        let mut response = Response::new(Body::empty());
        if is_cached {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if path == PATH {
            // The page's links are relative, so that they work behind any path prefix. At `/ui`, which has no trailing
            // slash, the browser resolves them against the parent directory, so they must start with `ui/`.
            *response.body_mut() = self.text.replace("=\"./", "=\"ui/").into();
        } else {
            *response.body_mut() = Bytes::from_static(self.text.as_bytes()).into();
        }

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.media_type));
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        // The conversion cannot fail, because the tag has only visible ASCII characters.
        if let Ok(etag) = HeaderValue::try_from(etag) {
            headers.insert(header::ETAG, etag);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn files_reference_exactly_the_embedded_files_and_nothing_external() {
        let mut referenced = BTreeSet::from(["index.html"]);
        for File { name, text, .. } in &FILES {
            // Every link and import is a quoted relative path.
            referenced.extend(text.split('"').filter_map(|part| part.strip_prefix("./")));
            // The SVG namespace looks like a URL, but browsers never fetch it.
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for forbidden in ["://", "url(", "@import", "innerHTML", "style="] {
                assert!(!text.contains(forbidden), "{name} contains {forbidden}");
            }
        }
        assert_eq!(referenced, FILES.iter().map(|file| file.name).collect());
    }

    #[test]
    fn only_exact_dashboard_paths_match_a_file() {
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
