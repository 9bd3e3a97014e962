//! Tests of the `Host`, `Origin` and `Sec-Fetch-Site` checks, which keep a foreign web page from reaching the
//! coordinator through a user's browser, by a cross-site request or by DNS rebinding.

use super::*;

/// The DNS names that the coordinator is configured to accept.
const SERVER_NAMES: [&str; 2] = ["ratifyd.example", "r2"];

/// Checks a request whose headers are given as `Name: value`. Returns the error code, or `accepted` if there is none.
fn check_result(uri: &str, headers: &[&str]) -> &'static str {
    let names: Vec<ServerName> = SERVER_NAMES.iter().map(|name| name.parse().unwrap()).collect();
    let mut map = HeaderMap::new();
    for line in headers {
        let (name, value) = line.split_once(": ").unwrap();
        map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse().unwrap());
    }
    match check(&uri.parse().unwrap(), &map, &|name| names.contains(name)) {
        Ok(()) => "accepted",
        Err(problem) => problem.code.known().unwrap().as_str(),
    }
}

#[test]
fn host_must_be_an_address_localhost_or_a_configured_name() {
    for host in [
        "127.0.0.1",
        "127.0.0.1:7117",
        "10.1.2.3:80",
        "[::1]",
        "[::1]:7117",
        "[::ffff:127.0.0.1]:1",
        "localhost",
        "LocalHost:7117",
        "localhost.",
        "ratifyd.example",
        "RATIFYD.example.:443",
        "r2:7117",
    ] {
        assert_eq!(check_result("/v1", &[&format!("Host: {host}")]), "accepted", "{host}");
    }
    // Well-formed, but unknown names. The last three are unusual spellings of 127.0.0.1, which count as names.
    for host in [
        "evil.example",
        "evil.example:7117",
        "ratifyd.example.evil.example",
        "evil-ratifyd.example",
        "localhost.evil.example",
        "x.localhost",
        "127.0.0.1.evil.example",
        "0x7f.1",
        "2130706433",
        "127.1",
    ] {
        assert_eq!(check_result("/v1", &[&format!("Host: {host}")]), "CROSS_ORIGIN", "{host}");
    }
    // Malformed values.
    for host in [
        "",
        ":80",
        "::1",
        "[::1",
        "[::1]80",
        "[127.0.0.1]",
        "localhost:x",
        "localhost:-1",
        "localhost:65536",
        "a@localhost",
        "localhost,evil.example",
        "local host",
        "localhost/",
        "localhost..",
    ] {
        assert_eq!(check_result("/v1", &[&format!("Host: {host}")]), "INVALID_ARGUMENT", "{host}");
    }
}

#[test]
fn origin_must_match_host() {
    for (host, origin, expected) in [
        ("127.0.0.1:7117", "http://127.0.0.1:7117", "accepted"),
        ("LOCALHOST:7117", "http://localhost:7117", "accepted"),
        ("[::1]:7117", "http://[::1]:7117", "accepted"),
        ("ratifyd.example", "https://ratifyd.example", "accepted"),
        ("ratifyd.example:443", "https://ratifyd.example", "accepted"),
        ("ratifyd.example", "http://ratifyd.example:80", "accepted"),
        ("127.0.0.1:7117", "null", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://evil.example", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://127.0.0.1:8000", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://127.0.0.1", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://localhost:7117", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://127.0.0.1:7117.evil.example", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://127.0.0.1:7117@evil.example", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "http://127.0.0.1:7117/", "CROSS_ORIGIN"),
        ("127.0.0.1:7117", "file://127.0.0.1:7117", "CROSS_ORIGIN"),
        ("ratifyd.example:7117", "https://ratifyd.example", "CROSS_ORIGIN"),
    ] {
        let headers = [format!("Host: {host}"), format!("Origin: {origin}")];
        assert_eq!(check_result("/v1", &[&headers[0], &headers[1]]), expected, "{host} {origin}");
    }
    let repeated = ["Host: localhost", "Origin: http://localhost", "Origin: http://evil.example"];
    assert_eq!(check_result("/v1", &repeated), "CROSS_ORIGIN");
}

#[test]
fn sec_fetch_site_must_be_same_origin_or_none() {
    for (site, expected) in [
        ("same-origin", "accepted"),
        ("none", "accepted"),
        ("same-site", "CROSS_ORIGIN"),
        ("cross-site", "CROSS_ORIGIN"),
        ("", "CROSS_ORIGIN"),
        ("Same-Origin", "CROSS_ORIGIN"),
    ] {
        assert_eq!(check_result("/v1", &["Host: localhost", &format!("Sec-Fetch-Site: {site}")]), expected, "{site}");
    }
}

#[test]
fn ambiguous_requests_are_rejected() {
    assert_eq!(check_result("/v1", &[]), "INVALID_ARGUMENT");
    assert_eq!(check_result("/v1", &["Host: localhost", "Host: localhost"]), "INVALID_ARGUMENT");
    assert_eq!(check_result("http://localhost/v1", &["Host: localhost"]), "INVALID_ARGUMENT");
    assert_eq!(check_result("localhost:80", &["Host: localhost"]), "INVALID_ARGUMENT");
    assert_eq!(check_result("/v1", &["Host: localhost", "Authorization: Bearer a"]), "accepted");
    let repeated = ["Host: localhost", "Authorization: Bearer a", "Authorization: Bearer a"];
    assert_eq!(check_result("/v1", &repeated), "INVALID_ARGUMENT");
}

#[test]
fn behind_a_proxy_that_rewrites_host_only_our_own_page_is_accepted() {
    // A reverse proxy has replaced `Host` with the coordinator's address, so it no longer matches `Origin`. The
    // coordinator's own dashboard is then recognized by `Sec-Fetch-Site`, or else by this header and an allowed origin.
    let dashboard_header = "X-Requested-With: ratified-dashboard";
    for (origin, extra_header, expected) in [
        ("https://proxy.example", "Sec-Fetch-Site: same-origin", "accepted"),
        ("https://ratifyd.example", "Sec-Fetch-Site: same-site", "CROSS_ORIGIN"),
        ("http://ratifyd.example:8080", dashboard_header, "accepted"),
        ("http://10.0.0.9", dashboard_header, "accepted"),
        // A CORS preflight, which only requests permission to send the header.
        ("http://ratifyd.example:8080", "Access-Control-Request-Headers: x-requested-with", "CROSS_ORIGIN"),
        // A page that uses DNS rebinding can send the header, but its name is unknown.
        ("http://rebound.example", dashboard_header, "CROSS_ORIGIN"),
        ("null", dashboard_header, "CROSS_ORIGIN"),
    ] {
        assert_eq!(
            check_result("/v1", &["Host: 127.0.0.1:7117", &format!("Origin: {origin}"), extra_header]),
            expected,
            "{origin}"
        );
    }
}
