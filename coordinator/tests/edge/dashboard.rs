//! The files of the dashboard, as a browser asks for them.

use crate::{
    raw_http::{say, short},
    support::{Control, start},
    token_files::Tokens,
};

fn header<'a>(answer: &'a str, name: &str) -> &'a str {
    let lines = answer.lines().take_while(|line| !line.is_empty());
    lines.filter_map(|line| line.split_once(": ")).find(|(found, _)| *found == name).unwrap_or_default().1
}

#[tokio::test]
async fn they_are_everybodys_and_may_run_and_load_only_what_comes_from_here() {
    let mut tokens = Tokens::new();
    tokens.give("metrics = true\n");
    let handle = start(&Control::new(), tokens.config()).await;
    let ask = async |line: &str, more: &str| {
        say(handle.local_addr(), &format!("{line} HTTP/1.1\r\nHost: localhost\r\n{more}Connection: close\r\n\r\n"))
            .await
    };
    let policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                  form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
    for (path, media_type) in [
        ("/ui", "text/html; charset=utf-8"),
        ("/ui/", "text/html; charset=utf-8"),
        ("/ui/app.js", "text/javascript; charset=utf-8"),
        ("/ui/app.css", "text/css; charset=utf-8"),
        ("/ui/icon.svg", "image/svg+xml"),
    ] {
        let answer = ask(&format!("GET {path}"), "").await;
        assert_eq!(short(&answer), ("200", ""), "{path}");
        for (name, value) in [
            ("content-type", media_type),
            ("content-security-policy", policy),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "no-referrer"),
            ("cross-origin-opener-policy", "same-origin"),
            ("cross-origin-resource-policy", "same-origin"),
            ("cache-control", "no-cache"),
        ] {
            assert_eq!(header(&answer, name), value, "{path} {name}");
        }
        let known =
            ask(&format!("GET {path}"), &format!("If-None-Match: \"x\", W/{}\r\n", header(&answer, "etag"))).await;
        assert_eq!((short(&known).0, known.ends_with("\r\n\r\n")), ("304", true), "{path}");
    }
    let changed = ask("GET /ui/app.js", "If-None-Match: \"1-1\"\r\n").await;
    assert_eq!(short(&changed).0, "200");
    assert_eq!(short(&ask("GET /ui/secret", "").await), ("404", "ROUTE_NOT_FOUND"));
    let posted = ask("POST /ui", "Content-Length: 0\r\n").await;
    assert_eq!((short(&posted), header(&posted, "allow")), (("405", "METHOD_NOT_ALLOWED"), "GET, HEAD"));
    assert_eq!(short(&ask("GET /v1/whoami", "").await), ("401", "UNAUTHENTICATED"), "only the files are free");
}

#[tokio::test]
async fn a_link_may_lead_there_from_anywhere_and_no_foreign_page_may_read_them() {
    let handle = start(&Control::new(), crate::support::config()).await;
    let here = handle.local_addr();
    let link = "Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n";
    for (path, host, page, expected) in [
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
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{page}Connection: close\r\n\r\n");
        assert_eq!(short(&say(here, &request).await), expected, "{path} {host} {page}");
    }
}
