//! Translates connection strings as libpq and hosted providers write them into the subset that the driver parses.

use std::{error::Error, path::PathBuf, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio_postgres::{
    Config,
    config::{Host, SslMode},
};

use crate::tls::TlsFiles;

/// Variables that supply a parameter missing from the string.
const VARIABLES: [(&str, &str); 14] = [
    ("port", "PGPORT"),
    ("host", "PGHOST"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
];
/// Hints for other drivers and their pools. None affects results or security here.
const IGNORED: [&str; 13] = [
    "client_encoding",
    "connection_limit",
    "fallback_application_name",
    "pgbouncer",
    "pool_mode",
    "pool_timeout",
    "prepareThreshold",
    "sslcompression",
    "sslsni",
    "statement-cache-capacity",
    "statement_cache_size",
    "supa",
    "uselibpqcompat",
];
/// Does not quote the string, which may contain a password. An example with a login would be masked like one.
const SYNTAX: &str = "expected postgresql://host:5432/database, with any user and password before the host, or pairs \
     such as host=db user=job; percent-encode special characters in a URL";

#[derive(Default)]
struct Parameters(Vec<(String, String)>);

impl Parameters {
    fn has(&self, key: &str) -> bool {
        self.0.iter().any(|(name, _)| name == key)
    }

    fn push(&mut self, key: &str, value: impl Into<String>) {
        self.0.push((key.to_owned(), value.into()));
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.0.extract_if(.., |(name, _)| name == key).last().map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Adds a parameter under the driver's name for it.
    fn add(&mut self, key: &str, value: &str) {
        match (key, value) {
            _ if IGNORED.contains(&key) => {}
            ("gssencmode", "disable" | "prefer") | ("sslaccept", "strict") | ("ssl", "false" | "0") => {}
            ("ssl", "true" | "1" | "require") => self.0.insert(0, ("sslmode".to_owned(), "verify-full".to_owned())),
            ("host", _) => value.split(',').for_each(|host| self.push(key, host)),
            // The spellings of sqlx.
            ("sslmode" | "ssl-mode", _) => self.push("sslmode", value.to_ascii_lowercase()),
            ("ssl-root-cert" | "ssl-ca", _) => self.push("sslrootcert", value),
            ("ssl-cert", _) => self.push("sslcert", value),
            ("ssl-key", _) => self.push("sslkey", value),
            ("options", _) if value.starts_with("-c+") => self.add_option(&value.replace('+', " ")),
            ("options", _) => self.add_option(value),
            _ if key.starts_with("options[") => {
                let name = key.trim_start_matches("options[").trim_end_matches(']');
                self.add_option(&format!("-c {name}={}", escape_option(value)));
            }
            ("keepalives_count", _) => self.push("keepalives_retries", value),
            ("currentSchema" | "search_path", _) => self.push("schema", value),
            ("target_session_attrs", "primary") => self.push(key, "read-write"),
            ("target_session_attrs", "standby") => self.push(key, "read-only"),
            ("target_session_attrs", "prefer-standby") => self.push(key, "any"),
            _ => self.push(key, value),
        }
    }

    fn add_option(&mut self, option: &str) {
        let earlier = self.take("options").unwrap_or_default();
        self.push("options", format!("{earlier} {option}").trim_start());
    }

    fn take_tls(&mut self) -> Result<TlsFiles, String> {
        let roots = self.take("sslrootcert");
        let is_system = roots.as_deref() == Some("system");
        let (mode, skips_host_name) = match self.take("sslmode").as_deref() {
            None if is_system => ("require", false),
            None | Some("allow" | "prefer") => ("prefer", true),
            Some("disable") => ("disable", false),
            Some("require" | "verify-ca") => ("require", true),
            Some("verify-full") => ("require", false),
            Some(other) => {
                return Err(format!(
                    "sslmode {other:?} is unknown; use disable, prefer, require, verify-ca or verify-full"
                ));
            }
        };
        self.push("sslmode", mode);
        let identity = match (self.take("sslcert"), self.take("sslkey")) {
            (None, Some(_)) => return Err("sslkey is set without sslcert; set both".to_owned()),
            (None, None) => None,
            (Some(certificate), key) => Some((certificate.clone().into(), key.unwrap_or(certificate).into())),
        };
        let requires_tls13 = self.take("ssl_min_protocol_version").is_some_and(|version| version.ends_with("1.3"));
        Ok(TlsFiles { roots: roots.filter(|_| !is_system).map(Into::into), skips_host_name, identity, requires_tls13 })
    }
}

/// The driver's configuration, and the files that each connection reads.
#[derive(Debug)]
#[non_exhaustive]
pub struct Parsed {
    /// The parameters that the driver understands.
    pub config: Config,
    /// The TLS parameters.
    pub tls_files: TlsFiles,
    /// `None` if there is a password, which takes precedence.
    pub password_file: Option<PathBuf>,
}

/// Why a connection string is invalid. It does not quote the string.
pub type UrlError = Box<dyn Error + Send + Sync>;

/// The value of an environment variable, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses a URL or `key=value` pairs. `variable` looks up `PGPASSWORD` and the like for missing parameters.
///
/// # Errors
/// The syntax is wrong, or a parameter is unknown or invalid.
pub fn parse(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Parsed, UrlError> {
    let text = text.trim();
    let url = text.trim_start_matches("jdbc:").split_once("://");
    let url = url.filter(|(scheme, _)| matches!(scheme.split('+').next(), Some("postgres" | "postgresql")));
    let url = url.map(|(_, rest)| escape_credentials(rest));
    let (address, mut parameters) = match &url {
        Some(url) => split_url(url).ok_or(SYNTAX)?,
        None => ("", split_pairs(text).ok_or(SYNTAX)?),
    };
    let given: Config = format!("postgresql://{address}").parse()?;
    for (key, name) in VARIABLES {
        let is_given = match key {
            "host" | "port" => !given.get_hosts().is_empty() || parameters.has("host") || parameters.has("hostaddr"),
            "user" => given.get_user().is_some_and(|user| !user.is_empty()),
            "password" => given.get_password().is_some_and(|password| !password.is_empty()),
            "dbname" => given.get_dbname().is_some(),
            _ => false,
        };
        if let Some(value) = variable(name).filter(|_| !is_given && !parameters.has(key)) {
            parameters.add(key, &value);
        }
    }
    // `public` is on the default path, and many poolers reject startup options.
    if let Some(schema) = parameters.take("schema").filter(|schema| schema != "public") {
        parameters.add_option(&format!("-c search_path={}", escape_option(&schema)));
    }
    let has_ssl_mode = parameters.0.iter().any(|(name, value)| name == "sslmode" && !value.is_empty());
    let tls_files = parameters.take_tls()?;
    let password_file = parameters.take("passfile");
    // The driver would give a host without a port the default one, and then find two.
    let port = if given.get_hosts().len() == 1 && !parameters.has("host") { parameters.take("port") } else { None };
    let address = port.map_or(address.to_owned(), |port| with_port(address, &port));
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let query: Vec<_> = parameters.0.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
    let mut config: Config = format!("postgresql://{address}?{}", query.join("&")).parse()?;
    // libpq counts milliseconds, but the driver reads the number as seconds.
    if let Some(millis) = config.get_tcp_user_timeout().map(Duration::as_secs) {
        config.tcp_user_timeout(Duration::from_millis(millis));
    }
    // An authority protects nothing if a server can choose plain text instead.
    if tls_files.roots.is_some() && !has_ssl_mode && !uses_only_unix_sockets(&config) {
        config.ssl_mode(SslMode::Require);
    }
    let password_file = password_file.filter(|_| config.get_password().is_none_or(<[u8]>::is_empty)).map(Into::into);
    Ok(Parsed { config, tls_files, password_file })
}

/// PostgreSQL offers no TLS on a Unix socket.
fn uses_only_unix_sockets(config: &Config) -> bool {
    let hosts = config.get_hosts();
    !hosts.is_empty() && config.get_hostaddrs().is_empty() && !hosts.iter().any(|host| matches!(host, Host::Tcp(_)))
}

fn escape_option(value: &str) -> String {
    value.replace('\\', r"\\").replace(char::is_whitespace, r"\ ")
}

/// Replaces or adds the port in `user@host:port/database`.
fn with_port(address: &str, port: &str) -> String {
    let (credentials, rest) = address.split_at(address.find('@').map_or(0, |at| at + 1));
    let (server, database) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = server.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(server, |(host, _)| host);
    format!("{credentials}{host}:{}{database}", utf8_percent_encode(port, NON_ALPHANUMERIC))
}

/// Escapes each `@` of a user name or password. The driver would take what follows the first one for the host.
fn escape_credentials(url: &str) -> String {
    let Some((user, rest)) = url.split_once('@').filter(|(before, _)| !is_in_query(before)) else {
        return url.to_owned();
    };
    // A database name or a parameter may contain `@` too.
    let ends_credentials = |(before, after): &(&str, &str)| {
        let is_parameter = before.split_once('?').is_some_and(|(_, query)| query.contains('='));
        let has_address = after.split('?').next().is_some_and(|address| address.contains(['/', ':']));
        !is_parameter && (has_address || !before.contains('/'))
    };
    let mut splits = rest.rmatch_indices('@').map(|(at, _)| rest.split_at(at));
    match splits.find(ends_credentials) {
        Some((before, address)) => format!("{user}%40{}{address}", before.replace('@', "%40")),
        None => url.to_owned(),
    }
}

fn is_in_query(before: &str) -> bool {
    before.split_once('?').is_some_and(|(path, query)| path.contains('/') && query.contains('='))
}

/// Splits off the parameters. A password may contain `?`, and a parameter may contain `@`.
fn split_url(url: &str) -> Option<(&str, Parameters)> {
    let host = url.split_once('@').filter(|(before, _)| !is_in_query(before)).map_or(url, |(_, host)| host);
    let mut parameters = Parameters::default();
    let Some((_, query)) = host.split_once('?') else { return Some((url, parameters)) };
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=')?;
        parameters.add(&percent_decode_str(key).decode_utf8().ok()?, &percent_decode_str(value).decode_utf8().ok()?);
    }
    Some((url.strip_suffix(query)?.strip_suffix('?')?, parameters))
}

fn split_pairs(mut text: &str) -> Option<Parameters> {
    let mut parameters = Parameters::default();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=')?;
        let key = key.trim_end();
        let rest = rest.trim_start();
        if !key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return None;
        }
        let quoted = rest.strip_prefix('\'');
        let mut chars = quoted.unwrap_or(rest).chars();
        let mut value = String::new();
        loop {
            match (chars.next(), quoted) {
                (Some('\\'), _) => value.extend(chars.next()),
                (Some('\''), Some(_)) | (None, None) => break,
                (Some(c), None) if c.is_whitespace() => break,
                (c, _) => value.push(c?),
            }
        }
        parameters.add(key, &value);
        text = chars.as_str().trim_start();
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> Config {
        parse(text, |_| None).unwrap().config
    }

    #[test]
    fn strings_that_the_driver_accepts_keep_their_meaning() {
        for text in [
            "postgres://me:a?b/c=%40@a:1,[::1]:2/shop?options=-c%20a%3Db&sslmode=require&channel_binding=require",
            "postgresql:///shop?host=/run/postgresql&port=5",
            r"host=a,b port = 1,2 password='it\'s a://b' user=m\ e dbname=ä",
        ] {
            assert_eq!(config(text), text.parse().unwrap(), "{text}");
        }
    }

    #[test]
    fn no_part_of_a_password_with_an_at_sign_becomes_the_host() {
        for (text, same) in [
            ("postgres://me:a@b@db/x", "user=me password=a@b dbname=x"),
            (
                "postgres://me:a@b/c@d?e@db:5432/x?application_name=f@g/h",
                "user=me password=a@b/c@d?e dbname=x application_name=f@g/h",
            ),
            ("postgres://me@shop:@@db", "user=me@shop password=@"),
            ("postgres://me:a@db/x@y", "user=me password=a dbname=x@y"),
            ("postgres://me:a@db?application_name=b@c:d", "user=me password=a application_name=b@c:d"),
        ] {
            assert_eq!(config(text), format!("host=db port=5432 {same}").parse().unwrap(), "{text}");
        }
    }

    #[test]
    fn provider_parameters_are_translated() {
        for (text, same) in [
            (
                "postgres://db/x?sslmode=verify-full&supa=base-pooler.x&pgbouncer=true&schema=public\n",
                "sslmode=require",
            ),
            ("jdbc:postgresql://db/x?user=me@db&ssl=true", "user=me@db sslmode=require"),
            ("postgresql+psycopg2://db/x?sslrootcert=system&gssencmode=disable", "sslmode=require"),
            (
                "postgres://db/x?currentSchema=app&keepalives_count=3",
                "options='-c search_path=app' keepalives_retries=3",
            ),
        ] {
            assert_eq!(config(text), format!("host=db port=5432 dbname=x {same}").parse().unwrap(), "{text}");
        }
    }

    #[test]
    fn the_parameters_of_sqlx_are_translated() {
        for (text, same) in [
            ("db/x?ssl-mode=REQUIRE&statement-cache-capacity=0", "port=5432 sslmode=require"),
            (
                "db/x?options[search_path]=a%20b&options=-c+jit%3Doff",
                r"port=5432 options='-c search_path=a\\ b -c jit=off'",
            ),
            ("db/x?port=7", "port=7"),
            ("me:a:b@db:6/x?port=7", "port=7 user=me password=a:b"),
        ] {
            assert_eq!(
                config(&format!("postgres://{text}")),
                format!("host=db dbname=x {same}").parse().unwrap(),
                "{text}"
            );
        }
        let files = |query| parse(&format!("postgres://db?{query}"), |_| None).unwrap().tls_files;
        assert_eq!(files("ssl-ca=a&ssl-cert=b&ssl-key=c"), files("sslrootcert=a&sslcert=b&sslkey=c"));
    }

    #[test]
    fn an_authority_without_a_mode_requires_tls_on_the_network() {
        for (text, expected) in [
            ("postgres://db/x?sslrootcert=ca.pem", SslMode::Require),
            ("postgres://db/x?ssl-ca=ca.pem&sslmode=", SslMode::Require),
            ("host=/run/postgresql,db sslrootcert=ca.pem", SslMode::Require),
            ("hostaddr=127.0.0.1 sslrootcert=ca.pem", SslMode::Require),
            ("host=/run/postgresql sslrootcert=ca.pem", SslMode::Prefer),
            ("postgres://db/x?sslrootcert=ca.pem&sslmode=prefer", SslMode::Prefer),
            ("postgres://db/x?sslrootcert=ca.pem&sslmode=disable", SslMode::Disable),
            ("postgres://db/x", SslMode::Prefer),
        ] {
            assert_eq!(config(text).get_ssl_mode(), expected, "{text}");
        }
        let variable = |name: &str| (name == "PGSSLROOTCERT").then(|| "ca.pem".to_owned());
        assert_eq!(parse("postgres://db/x", variable).unwrap().config.get_ssl_mode(), SslMode::Require);
    }

    #[test]
    fn the_environment_fills_only_missing_parameters() {
        let set = [("PGPASSWORD", "p&@ %"), ("PGHOST", "other"), ("PGPORT", "7"), ("PGUSER", "env")];
        let variable = |name: &str| set.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        for (text, same) in [
            ("postgres://me@db", "host=db port=5432 user=me password='p&@ %'"),
            ("postgres://me:own@db", "host=db port=5432 user=me password=own"),
            ("password=own", "host=other port=7 user=env password=own"),
        ] {
            assert_eq!(parse(text, variable).unwrap().config, same.parse().unwrap(), "{text}");
        }
    }

    #[test]
    fn errors_name_the_parameter_and_hide_the_password() {
        for (text, expected) in [
            ("postgres://me:secret@db?sslmode=no-verify", "no-verify"),
            ("postgres://me:secret@db?sslcrl=list.pem", "sslcrl"),
            ("postgres://me:secret@db?gssencmode=require", "gssencmode"),
            ("mysql://me:secret@db?a=b", "expected postgresql://"),
            ("password='secret", "expected postgresql://"),
        ] {
            let error = crate::diagnosis::with_causes(&*parse(text, |_| None).unwrap_err());
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn tcp_user_timeout_counts_milliseconds() {
        assert_eq!(config("host=db tcp_user_timeout=1500").get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
        assert_eq!(config("host=db tcp_user_timeout=0").get_tcp_user_timeout(), None);
    }
}
