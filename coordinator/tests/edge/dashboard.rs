//! Requests the dashboard's static files over raw HTTP, and checks their headers, caching and cross-origin rules.

use crate::{
    raw_http::{send_raw, status_and_code},
    support::{StoreControl, start},
    token_files::Tokens,
};

/// Returns a header's value from a raw HTTP response, or an empty string if the header is missing.
fn header<'a>(response: &'a str, name: &str) -> &'a str {
    let head = response.lines().take_while(|line| !line.is_empty());
    let mut headers = head.filter_map(|line| line.split_once(": "));
    headers.find(|(header_name, _)| *header_name == name).map_or("", |(_, value)| value)
}

#[tokio::test]
async fn files_need_no_token_and_have_security_headers_and_etags() {
    let mut tokens = Tokens::new();
    tokens.issue("metrics = true\n");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let send = async |line: &str, headers: &str| {
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}Connection: close\r\n\r\n");
        send_raw(handle.local_addr(), &request).await
    };
    let policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
        base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types \
        'none'";
    for (path, media_type) in [
        ("/ui", "text/html; charset=utf-8"),
        ("/ui/", "text/html; charset=utf-8"),
        ("/ui/app.js", "text/javascript; charset=utf-8"),
        ("/ui/app.css", "text/css; charset=utf-8"),
        ("/ui/icon.svg", "image/svg+xml"),
    ] {
        let response = send(&format!("GET {path}"), "").await;
        assert_eq!(status_and_code(&response), ("200", ""), "{path}");
        for (name, value) in [
            ("content-type", media_type),
            ("content-security-policy", policy),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "no-referrer"),
            ("cross-origin-opener-policy", "same-origin"),
            ("cross-origin-resource-policy", "same-origin"),
            ("cache-control", "no-cache"),
        ] {
            assert_eq!(header(&response, name), value, "{path} {name}");
        }
        // A matching tag, even a weak one in a list, gets a 304 without a body.
        let if_none_match = format!("If-None-Match: \"x\", W/{}\r\n", header(&response, "etag"));
        let revalidated = send(&format!("GET {path}"), &if_none_match).await;
        assert_eq!((status_and_code(&revalidated).0, revalidated.ends_with("\r\n\r\n")), ("304", true), "{path}");
    }
    let outdated = send("GET /ui/app.js", "If-None-Match: \"1-1\"\r\n").await;
    assert_eq!(status_and_code(&outdated).0, "200");
    assert_eq!(status_and_code(&send("GET /ui/secret", "").await), ("404", "ROUTE_NOT_FOUND"));
    let posted = send("POST /ui", "Content-Length: 0\r\n").await;
    assert_eq!((status_and_code(&posted), header(&posted, "allow")), (("405", "METHOD_NOT_ALLOWED"), "GET, HEAD"));
    assert_eq!(
        status_and_code(&send("GET /v1/whoami", "").await),
        ("401", "UNAUTHENTICATED"),
        "the API must still require a token"
    );
}

#[tokio::test]
async fn other_sites_may_link_to_the_dashboard_but_not_read_its_files() {
    let handle = start(&StoreControl::new(), crate::support::config()).await;
    let address = handle.local_addr();
    // A browser sends these headers when the user follows a link from another site.
    let link = "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n";
    for (path, host, headers, expected) in [
        ("/ui", "localhost", link, ("200", "")),
        ("/ui", "evil.example", link, ("403", "CROSS_ORIGIN")),
        (
            "/ui/app.js",
            "localhost",
            "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\n",
            ("403", "CROSS_ORIGIN"),
        ),
        ("/ui", "localhost", &format!("Origin: http://evil.example\r\n{link}"), ("403", "CROSS_ORIGIN")),
        ("/v1", "localhost", link, ("403", "CROSS_ORIGIN")),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
        assert_eq!(status_and_code(&send_raw(address, &request).await), expected, "{path} {host} {headers}");
    }
}
