//! Protects against web pages that use a browser inside the network to reach the coordinator.
//!
//! - Cross-site requests: `Origin` and `Sec-Fetch-Site` must show that the page is the coordinator's own.
//! - DNS rebinding, where an attacker's name resolves to our address: `Host` must be an IP address, `localhost` or one
//!   of the coordinator's names. Each check takes `is_server_name`, which recognizes those names.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use ratified_protocol::{Code, Problem};

use crate::config::ServerName;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// The host part of a `Host` or `Origin` header.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Address(IpAddr),
    Name(ServerName),
}

impl Host {
    fn is_allowed(&self, is_server_name: &dyn Fn(&ServerName) -> bool) -> bool {
        match self {
            // DNS rebinding needs a name.
            Self::Address(_) => true,
            Self::Name(name) => name.as_str() == "localhost" || is_server_name(name),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Authority {
    host: Host,
    port: Option<u16>,
}

/// Checks the host and origin of an API request.
///
/// # Errors
/// - `INVALID_ARGUMENT` if the request is ambiguous: a proxy and the coordinator might interpret it differently.
/// - `CROSS_ORIGIN` if it comes from a page of another origin, or is addressed to an unknown name.
pub(crate) fn check(
    uri: &Uri,
    headers: &HeaderMap,
    is_server_name: &dyn Fn(&ServerName) -> bool,
) -> Result<(), Problem> {
    let target = check_host(uri, headers, is_server_name)?;
    for origin in headers.get_all(header::ORIGIN) {
        let is_own_page = origin.to_str().is_ok_and(|origin| {
            is_same_origin(origin, &target) || is_own_page_behind_proxy(origin, headers, is_server_name)
        });
        if !is_own_page {
            return Err(cross_origin(format!(
                "Origin: {origin:?} does not match Host; behind a reverse proxy, add the proxy's name to server_names"
            )));
        }
    }
    check_fetch_site(headers)
}

/// Returns whether our own page sent the request through a reverse proxy that rewrote `Host`.
fn is_own_page_behind_proxy(origin: &str, headers: &HeaderMap, is_server_name: &dyn Fn(&ServerName) -> bool) -> bool {
    // Browsers send `Sec-Fetch-Site` only over HTTPS or to loopback, where DNS rebinding does not work.
    if let Some(site) = headers.get(SEC_FETCH_SITE) {
        return site == "same-origin";
    }
    // Without it, rely on `X-Requested-With`, which the dashboard sets. A page of another origin cannot add that header
    // without a CORS preflight, which is never granted. A page that uses DNS rebinding needs no preflight, so the
    // page's host must be an allowed one too.
    let page = origin.split_once("://").and_then(|(_, rest)| parse_authority(rest));
    headers.contains_key(REQUESTED_WITH) && page.is_some_and(|page| page.host.is_allowed(is_server_name))
}

/// Checks `Sec-Fetch-Site`, which browsers add. `none` means that the user started the request, not a page.
fn check_fetch_site(headers: &HeaderMap) -> Result<(), Problem> {
    for site in headers.get_all(SEC_FETCH_SITE) {
        if site != "same-origin" && site != "none" {
            return Err(cross_origin(format!(
                "Sec-Fetch-Site: {site:?} requests are not allowed; open the dashboard directly"
            )));
        }
    }
    Ok(())
}

/// Checks a request for a dashboard file. Any site may link to the dashboard, for example from an alert.
pub(crate) fn check_dashboard(
    uri: &Uri,
    headers: &HeaderMap,
    is_server_name: &dyn Fn(&ServerName) -> bool,
) -> Result<(), Problem> {
    check_host(uri, headers, is_server_name)?;
    let follows_link = headers.get(SEC_FETCH_MODE).is_some_and(|mode| mode == "navigate");
    // `Origin` is not compared: the files are public, and a script tag cannot prove that it came through a proxy.
    if follows_link && !headers.contains_key(header::ORIGIN) { Ok(()) } else { check_fetch_site(headers) }
}

/// Checks a health probe. Load balancers send any `Host` or none, so it is checked only if there is an `Origin`.
pub(crate) fn check_probe(
    uri: &Uri,
    headers: &HeaderMap,
    is_server_name: &dyn Fn(&ServerName) -> bool,
) -> Result<(), Problem> {
    if headers.contains_key(header::ORIGIN) { check(uri, headers, is_server_name) } else { check_fetch_site(headers) }
}

/// Rejects an ambiguous request or an unknown host, and returns the parsed `Host` header.
fn check_host(
    uri: &Uri,
    headers: &HeaderMap,
    is_server_name: &dyn Fn(&ServerName) -> bool,
) -> Result<Authority, Problem> {
    if uri.scheme().is_some() || uri.authority().is_some() {
        return Err(invalid("request URI", "must be a path, not an absolute URL"));
    }
    let host = single_header(headers, &header::HOST)?.ok_or_else(|| invalid("Host", "missing"))?;
    // The value is not needed here. This only rejects a request with two credentials.
    single_header(headers, &header::AUTHORIZATION)?;
    parse_allowed_host(host, is_server_name)
}

/// Returns a header's value, if it has one. Rejects a repeated header.
fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>, Problem> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(invalid(name.as_str(), "must not be repeated"));
    }
    Ok(first)
}

/// Parses `Host` and rejects unknown names, even though they resolved to our address: an attacker's DNS can do that.
fn parse_allowed_host(value: &HeaderValue, is_server_name: &dyn Fn(&ServerName) -> bool) -> Result<Authority, Problem> {
    let target = value.to_str().ok().and_then(parse_authority);
    let target = target.ok_or_else(|| invalid("Host", format!("{value:?} is not a valid host[:port]")))?;
    let is_allowed = target.host.is_allowed(is_server_name);
    if is_allowed {
        return Ok(target);
    }
    Err(cross_origin(format!(
        "Host: {value:?} is not a known name of this coordinator; add it to server_names, or use an IP address, \
         localhost or a name in the certificate"
    )))
}

/// Compares an `Origin` with the `Host`. `Host` has no scheme, so both take their default port from the origin's.
fn is_same_origin(origin: &str, target: &Authority) -> bool {
    let Some((scheme, rest)) = origin.split_once("://") else { return false };
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return false,
    };
    let port = |authority: &Authority| authority.port.unwrap_or(default_port);
    parse_authority(rest).is_some_and(|page| page.host == target.host && port(&page) == port(target))
}

/// Parses `name`, `name:port`, `1.2.3.4` or `[::1]:port`. Names ignore case and a trailing dot.
///
/// `http::Uri` and `url` would also accept a login or a path, which no browser sends in these headers.
fn parse_authority(text: &str) -> Option<Authority> {
    let (host, port_suffix) = match text.strip_prefix('[') {
        Some(rest) => {
            let (address, port_suffix) = rest.split_once(']')?;
            let address: Ipv6Addr = address.parse().ok()?;
            (Host::Address(IpAddr::V6(address).to_canonical()), port_suffix)
        }
        None => {
            let (host, port_suffix) = text.find(':').map_or((text, ""), |colon| text.split_at(colon));
            let host = match host.parse() {
                Ok(address) => Host::Address(IpAddr::V4(address)),
                Err(_) => Host::Name(host.parse().ok()?),
            };
            (host, port_suffix)
        }
    };
    let port = match port_suffix.strip_prefix(':') {
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => Some(digits.parse().ok()?),
        Some(_) => return None,
        None if port_suffix.is_empty() => None,
        None => return None,
    };
    Some(Authority { host, port })
}

fn invalid(name: &str, problem: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidArgument, format!("{name}: {problem}"))
}

fn cross_origin(detail: String) -> Problem {
    Problem::new(Code::CrossOrigin, detail)
}

#[cfg(test)]
#[path = "origin_tests.rs"]
mod tests;
