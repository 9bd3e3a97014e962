//! Whether a request may have been made by a page of another origin, or under a name that is not ours: a browser inside
//! the network would carry it out for a stranger.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use ratified_protocol::{Code, Problem};

use crate::config::ServerName;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// What `Host` and `Origin` name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    Address(IpAddr),
    Name(ServerName),
}

impl Host {
    fn is_ours(&self, is_called: &dyn Fn(&ServerName) -> bool) -> bool {
        match self {
            Self::Address(_) => true,
            Self::Name(name) => name.as_str() == "localhost" || is_called(name),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Authority {
    host: Host,
    port: Option<u16>,
}

/// Refuses what no honest client sends.
///
/// # Errors
/// `INVALID_ARGUMENT` for a request that two readers may understand differently, `CROSS_ORIGIN` for one that comes from
/// a page of another origin or is addressed to a name that is not ours.
pub(crate) fn check(uri: &Uri, headers: &HeaderMap, is_called: &dyn Fn(&ServerName) -> bool) -> Result<(), Problem> {
    let own = check_host(uri, headers, is_called)?;
    for origin in headers.get_all(header::ORIGIN) {
        let is_own =
            origin.to_str().is_ok_and(|origin| is_same_origin(origin, &own) || is_proxied(origin, headers, is_called));
        if !is_own {
            return Err(foreign(format!(
                "Origin: {origin:?} does not match Host; behind a reverse proxy, add the proxy's name to server_names"
            )));
        }
    }
    check_site(headers)
}

/// Whether our own page sent the request through a reverse proxy that rewrote `Host`.
fn is_proxied(origin: &str, headers: &HeaderMap, is_called: &dyn Fn(&ServerName) -> bool) -> bool {
    // Browsers send this header only over HTTPS or to loopback, where DNS rebinding does not work.
    if let Some(site) = headers.get(SEC_FETCH_SITE) {
        return site == "same-origin";
    }
    // Another origin cannot add a header without a CORS preflight, which is never granted. The name rules out rebinding.
    let page = origin.split_once("://").and_then(|(_, rest)| authority(rest));
    headers.contains_key(REQUESTED_WITH) && page.is_some_and(|page| page.host.is_ours(is_called))
}

fn check_site(headers: &HeaderMap) -> Result<(), Problem> {
    for site in headers.get_all(SEC_FETCH_SITE) {
        if site != "same-origin" && site != "none" {
            return Err(foreign(format!(
                "Sec-Fetch-Site: {site:?} requests are not allowed; open the dashboard directly"
            )));
        }
    }
    Ok(())
}

/// The same for a file of the dashboard, to which a link may lead from anywhere, as from an alert.
///
/// # Errors
/// See [`check`].
pub(crate) fn check_dashboard(
    uri: &Uri,
    headers: &HeaderMap,
    is_called: &dyn Fn(&ServerName) -> bool,
) -> Result<(), Problem> {
    check_host(uri, headers, is_called)?;
    let follows_link = headers.get(SEC_FETCH_MODE).is_some_and(|mode| mode == "navigate");
    // `Origin` is not compared: the files are public, and a script tag cannot prove that it came through a proxy.
    if follows_link && !headers.contains_key(header::ORIGIN) { Ok(()) } else { check_site(headers) }
}

/// The same for a health probe. Load balancers send any `Host`, or none.
///
/// # Errors
/// See [`check`].
pub(crate) fn check_probe(
    uri: &Uri,
    headers: &HeaderMap,
    is_called: &dyn Fn(&ServerName) -> bool,
) -> Result<(), Problem> {
    if headers.contains_key(header::ORIGIN) { check(uri, headers, is_called) } else { check_site(headers) }
}

fn check_host(uri: &Uri, headers: &HeaderMap, is_called: &dyn Fn(&ServerName) -> bool) -> Result<Authority, Problem> {
    if uri.scheme().is_some() || uri.authority().is_some() {
        return Err(invalid("request URI", "must be a path, not an absolute URL"));
    }
    let host = once(headers, &header::HOST)?.ok_or_else(|| invalid("Host", "missing"))?;
    once(headers, &header::AUTHORIZATION)?;
    read_host(host, is_called)
}

fn once<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>, Problem> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(invalid(name.as_str(), "must not be repeated"));
    }
    Ok(first)
}

/// A name that an attacker's DNS resolves to our address is not one of ours.
fn read_host(value: &HeaderValue, is_called: &dyn Fn(&ServerName) -> bool) -> Result<Authority, Problem> {
    let own = value.to_str().ok().and_then(authority);
    let own = own.ok_or_else(|| invalid("Host", format!("{value:?} is not a valid host[:port]")))?;
    let is_ours = own.host.is_ours(is_called);
    if is_ours {
        return Ok(own);
    }
    Err(foreign(format!(
        "Host: {value:?} is not a known name of this coordinator; add it to server_names, or use an IP address, \
         localhost or a name in the certificate"
    )))
}

/// A page knows its scheme, and `Host` does not: a port that is not written is that of the page's scheme.
fn is_same_origin(origin: &str, own: &Authority) -> bool {
    let Some((scheme, rest)) = origin.split_once("://") else { return false };
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return false,
    };
    let port = |authority: &Authority| authority.port.unwrap_or(default_port);
    authority(rest).is_some_and(|page| page.host == own.host && port(&page) == port(own))
}

/// `name`, `name:port`, `1.2.3.4`, `[::1]:port`; a case of its own, and a dot at the end, make no other name.
fn authority(text: &str) -> Option<Authority> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (address, port) = rest.split_once(']')?;
            let address: Ipv6Addr = address.parse().ok()?;
            (Host::Address(IpAddr::V6(address).to_canonical()), port)
        }
        None => {
            let (host, port) = text.find(':').map_or((text, ""), |at| text.split_at(at));
            let address = host.parse().map(|address| Host::Address(IpAddr::V4(address)));
            (address.ok().or_else(|| Some(Host::Name(host.parse().ok()?)))?, port)
        }
    };
    let port = match port.strip_prefix(':') {
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => Some(digits.parse().ok()?),
        Some(_) => return None,
        None if port.is_empty() => None,
        None => return None,
    };
    Some(Authority { host, port })
}

fn invalid(name: &str, problem: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidArgument, format!("{name}: {problem}"))
}

fn foreign(detail: String) -> Problem {
    Problem::new(Code::CrossOrigin, detail)
}

#[cfg(test)]
#[path = "origin_tests.rs"]
mod tests;
