//! Tests of resolving a configuration: defaults, precedence, error messages and the TOML output.

use super::*;

/// Returns sources that consist only of the file `r.toml` with this text.
fn file(text: &str) -> Sources {
    Sources { file: Some((PathBuf::from("r.toml"), text.to_owned())), ..Sources::default() }
}

/// Converts names and values to the form that `Sources` uses for environment variables and flags.
fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, OsString)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), value.into())).collect()
}

/// Returns the message with which `sources` are rejected.
fn error_message(sources: &Sources) -> String {
    sources.resolve().unwrap_err().to_string()
}

#[test]
fn defaults_have_the_documented_values() {
    let config = Sources::default().resolve().unwrap();
    // `persist_*` limit the number and the age of the retained outcomes of finished transactions.
    assert_eq!(config.limits.persist_count, 64);
    assert_eq!(config.limits.persist_time_ms, 72 * 3_600_000);
    assert_eq!(config.periods, crate::config::Periods { timeouts_ms: 60_000, expiry_ms: 300_000, gc_ms: 300_000 });
    assert_eq!(config.limits.gc_retention_ms, 900_000);
    assert_eq!(config.limits.max_outcomes_per_client, 10_000);
    assert_eq!(config.limits.client_retention_ms, None);
    assert_eq!((config.limits.max_clients, config.limits.max_open_per_client), (1_000_000, 1000));
    assert_eq!((config.max_body_bytes, config.max_batch_body_bytes), (1_048_576, 8_388_608));
    assert!(config.listen.ip().is_loopback());
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let mut sources = file("max_queue = 1\nmax_waiting = 1\nmax_clients = 1");
    sources.environment = pairs(&[("RATIFIED_MAX_QUEUE", "2"), ("RATIFIED_MAX_WAITING", "2")]);
    sources.flags = pairs(&[("max_queue", "3")]);
    let config = sources.resolve().unwrap();
    assert_eq!((config.max_queue, config.limits.max_waiting, config.limits.max_clients), (3, 2, 1));
}

#[test]
fn hours_may_be_fractional_and_zero_client_retention_means_forever() {
    let config = file("transaction_meta_persist_time_in_hour = 0.001\nclient_retention_hours = 0").resolve().unwrap();
    // 0.001 hours are 3.6 seconds.
    assert_eq!(config.limits.persist_time_ms, 3600);
    assert_eq!(config.limits.client_retention_ms, None);
    let config = file("transaction_meta_persist_time_in_hour = 1\nclient_retention_hours = 0.5").resolve().unwrap();
    assert_eq!(config.limits.persist_time_ms, 3_600_000);
    assert_eq!(config.limits.client_retention_ms, Some(1_800_000));
}

#[test]
fn error_names_the_file_the_key_and_the_accepted_values() {
    // Each row has the text of the file, and the start of the expected error.
    for (text, message) in [
        ("max_queue = 0", "r.toml: max_queue: takes a whole number of requests, 1..=10000000, not 0"),
        ("max_queue = 1.5", "r.toml: max_queue: takes a whole number of requests, 1..=10000000, not 1.5"),
        (
            "gc_interval_seconds = \"5m\"",
            "r.toml: gc_interval_seconds: takes a whole number of seconds, 1..=86400, not \"5m\"",
        ),
        (
            "transaction_meta_persist_time_in_hour = -1",
            "r.toml: transaction_meta_persist_time_in_hour: takes a number of hours, 0..=876000, fractions allowed, \
             not -1",
        ),
        ("insecure_allow_remote = 1", "r.toml: insecure_allow_remote: takes true or false, not 1"),
        ("listen = \"here\"", "r.toml: listen: takes an address and port such as \"127.0.0.1:7117\", not \"here\""),
        ("data_dir = \"\"", "r.toml: data_dir: takes a path, not \"\""),
        ("gc_interval_ms = 5", "r.toml: gc_interval_ms: unknown key; valid keys are listen, "),
        ("max_queue = ", "r.toml: TOML: "),
        ("max_batch_body_bytes = 2048", "max_batch_body_bytes: 2048 is less than max_body_bytes, 1048576"),
        ("max_queue_bytes = 2048", "max_queue_bytes: 2048 is less than max_batch_body_bytes, 8388608"),
        ("max_reading_bytes = 2048", "max_reading_bytes: 2048 is less than max_batch_body_bytes, 8388608"),
        ("listen = \"0.0.0.0:7117\"", "listen: 0.0.0.0:7117 can be reached from other machines"),
        ("tls_min_version = 1.1", "r.toml: tls_min_version: takes one of 1.2, 1.3, not 1.1"),
        ("tls_client_auth = true", "r.toml: tls_client_auth: takes one of off, optional, required, not true"),
        ("tls_certificate = \"c\"", "tls_certificate: requires tls_key"),
        ("tls_key = \"k\"", "tls_key: requires tls_certificate"),
        ("tls_client_ca = \"a\"", "tls_client_ca: requires tls_client_auth"),
        ("tls_client_auth = \"required\"", "tls_client_auth: requires tls_client_ca"),
        ("tls_client_auth = \"required\"\ntls_client_ca = \"a\"", "tls_client_ca: requires tls_certificate"),
    ] {
        let error = error_message(&file(text));
        assert!(error.starts_with(message), "{text}: {error}");
    }
}

#[test]
fn error_names_the_environment_variable_or_flag() {
    let environment = pairs(&[("RATIFIED_MAX_QUEUE", "many")]);
    let error = error_message(&Sources { environment, ..Sources::default() });
    let problem = "max_queue: takes a whole number of requests, 1..=10000000, not \"many\"";
    assert_eq!(error, format!("environment variable RATIFIED_MAX_QUEUE: {problem}"));
    let flags = pairs(&[("max_queue", "many")]);
    assert_eq!(error_message(&Sources { flags, ..Sources::default() }), format!("flag: {problem}"));
    let flags = pairs(&[("no_such", "1")]);
    assert!(error_message(&Sources { flags, ..Sources::default() }).starts_with("flag: no_such: unknown key"));
}

/// A directory name stays a path, even if it could be parsed as a number, a boolean or a quoted string.
#[test]
fn paths_and_names_from_flags_or_variables_are_not_parsed_as_toml_scalars() {
    for name in ["7117", "true", "1e5", "inf", "-1", "a b", "\"quoted\""] {
        let sources = Sources { flags: pairs(&[("data_dir", name)]), ..Sources::default() };
        assert_eq!(sources.resolve().unwrap().data_dir, PathBuf::from(name));
        let sources = Sources { environment: pairs(&[("RATIFIED_DATA_DIR", name)]), ..Sources::default() };
        assert_eq!(sources.resolve().unwrap().data_dir, PathBuf::from(name));
    }
    let names = Sources { flags: pairs(&[("server_names", "true,7117")]), ..Sources::default() };
    assert!(names.resolve().unwrap().describe().contains("server_names = [\"true\", \"7117\"]"));
    let empty = Sources { flags: pairs(&[("data_dir", "")]), ..Sources::default() };
    assert_eq!(error_message(&empty), "flag: data_dir: takes a path, not \"\"");
}

#[cfg(unix)]
#[test]
fn only_paths_may_be_invalid_utf_8() {
    use std::os::unix::ffi::OsStringExt;
    let bytes = || OsString::from_vec(b"bad\xff".to_vec());
    let sources = Sources { flags: vec![("data_dir".to_owned(), bytes())], ..Sources::default() };
    let config = sources.resolve().unwrap();
    assert_eq!(config.data_dir, PathBuf::from(bytes()));
    let line = "# data_dir: \"bad\\xFF\" is not UTF-8 and cannot be in a file";
    assert!(config.describe().lines().any(|printed| printed == line), "{}", config.describe());
    let environment = vec![("RATIFIED_MAX_CLIENTS".to_owned(), bytes())];
    assert_eq!(
        error_message(&Sources { environment, ..Sources::default() }),
        "environment variable RATIFIED_MAX_CLIENTS: max_clients: takes a whole number of clients, 1..=100000000, \
         not \"bad\\xFF\", which is not UTF-8"
    );
}

#[test]
fn unknown_ratified_variables_are_ignored_and_reported() {
    let environment = pairs(&[("RATIFIED_URL", "x"), ("RATIFIED_MAX_QUEUE", "5"), ("PATH", "y")]);
    let sources = Sources { environment, ..Sources::default() };
    assert_eq!(sources.resolve().unwrap().max_queue, 5);
    assert_eq!(sources.unknown_variables(), ["RATIFIED_URL"]);
}

#[test]
fn remote_listen_address_requires_tls_and_authentication_or_the_insecure_flag() {
    let config = file("listen = \"0.0.0.0:7117\"\ninsecure_allow_remote = true").resolve().unwrap();
    assert_eq!(config.listen.to_string(), "0.0.0.0:7117");
    // This sets up TLS. Authentication also needs `token_file`.
    let secure = "listen = \"0.0.0.0:7117\"\ntls_certificate = \"c\"\ntls_key = \"k\"\n";
    assert!(
        error_message(&file(secure)).starts_with("listen: 0.0.0.0:7117 can be reached"),
        "TLS alone is not enough without authentication"
    );
    let config = file(&format!("{secure}token_file = \"t\"\ntls_min_version = 1.2")).resolve().unwrap();
    assert_eq!((config.is_exposed(), config.tls_min_version), (false, crate::TlsVersion::V1_2));
}

#[test]
fn operator_listen_is_optional_and_validated_like_listen() {
    let operator_listen = |address: &str| file(&format!("operator_listen = \"{address}\""));
    assert!(
        error_message(&operator_listen("0.0.0.0:7118")).starts_with("operator_listen: 0.0.0.0:7118 can be reached")
    );
    assert!(error_message(&operator_listen("7118")).contains("operator_listen: takes an address and port"));
    let config = operator_listen("[::1]:7118").resolve().unwrap();
    assert_eq!(config.operator_listen.map(|address| address.port()), Some(7118));
    assert_eq!(operator_listen("").resolve().unwrap().operator_listen, None);
}

#[test]
fn otlp_endpoint_must_be_an_http_url_and_errors_redact_credentials() {
    let endpoint = |url: &str| file(&format!("otlp_endpoint = \"{url}\""));
    for invalid_url in
        ["127.0.0.1:4318", "grpc://127.0.0.1:4317", "collector", "http://me:pass@c:4318", "http://me@c:4318"]
    {
        assert!(error_message(&endpoint(invalid_url)).contains("otlp_endpoint: takes a URL such as"), "{invalid_url}");
    }
    for (url, redacted) in [
        ("http://me:pass@c:4318/v1", "http://***@c:4318/v1"),
        ("http://me:pa/ss@c:4318", "http://***@c:4318"),
        ("me:pass@c:4318", "***@c:4318"),
    ] {
        assert!(error_message(&endpoint(url)).ends_with(&format!("not \"{redacted}\"")), "{url}");
    }
    let resolved = |url: &str| endpoint(url).resolve().unwrap().otlp_endpoint;
    assert_eq!((resolved("http://c:4318").as_deref(), resolved("")), (Some("http://c:4318"), None));
}

#[test]
fn printed_configuration_resolves_to_the_same_values() {
    let text =
        "max_queue = 7\ntransaction_meta_persist_time_in_hour = 0.25\nclient_retention_hours = 3\ndata_dir = \"d\"";
    let config = file(text).resolve().unwrap();
    assert_eq!(file(&config.describe()).resolve().unwrap(), config);
    let defaults = Config::default();
    assert_eq!(file(&defaults.describe()).resolve().unwrap(), defaults);
}

#[test]
fn every_key_is_printed_once_with_its_accepted_values() {
    let printed = Config::default().describe();
    for key in keys::all() {
        let assignment = format!("{} = ", key.name);
        assert_eq!(printed.lines().filter(|line| line.starts_with(&assignment)).count(), 1, "{}", key.name);
        assert!(printed.contains(&key.accepted_values()), "{}", key.name);
    }
}

#[test]
fn cluster_settings_must_be_complete_and_consistent() {
    let resolve_with = |more: &str| file(&format!("store = \"etcd\"\n{more}")).resolve();
    let error_with = |more: &str| resolve_with(more).unwrap_err().to_string();
    assert!(error_with("").starts_with("etcd_endpoints: "));
    let etcd = "etcd_endpoints = \"http://10.0.0.1:2379, http://10.0.0.2:2379/\"\n";
    let config = resolve_with(etcd).unwrap();
    let endpoints: Vec<_> = config.etcd.endpoints.iter().map(|endpoint| endpoint.as_str()).collect();
    assert_eq!(endpoints, ["http://10.0.0.1:2379", "http://10.0.0.2:2379"]);
    let wildcard_listen = format!("{etcd}listen = \"0.0.0.0:7117\"\ninsecure_allow_remote = true\n");
    assert!(error_with(&wildcard_listen).starts_with("advertise_url: "));
    assert!(resolve_with(&format!("{wildcard_listen}advertise_url = \"http://a.example:7117\"")).is_ok());
    assert!(error_with(&format!("{etcd}etcd_user = \"r\"")).starts_with("etcd_password_file: "));
    assert!(error_with(&format!("{etcd}etcd_cert_file = \"c\"")).starts_with("etcd_key_file: "));
    assert!(resolve_with(&format!("{etcd}max_outcomes_per_client = 10000")).is_ok());
    assert!(error_with("max_outcomes_per_client = 10001").starts_with("max_outcomes_per_client: at most 10000 with"));
    assert!(error_with(&format!("{etcd}peers = \"b.example\"")).starts_with("peers: requires mutual TLS"));
    assert!(error_with(&format!("{etcd}peers = \"b_/c\"")).contains("peers: takes DNS names and URIs"));
    assert!(error_with("etcd_endpoints = \"10.0.0.1:2379\"").contains("takes URLs such as http://127.0.0.1:2379"));
}

#[test]
fn etcd_settings_without_the_etcd_store_are_warned_about() {
    let settings = "etcd_endpoints = \"http://127.0.0.1:2379\"\npartitions = 4\n";
    let warnings = |text: &str| file(text).resolve().unwrap().warnings().concat();
    assert!(warnings(settings).starts_with("ignoring etcd_endpoints, partitions because store is \"embedded\""));
    assert_eq!(warnings(&format!("{settings}store = \"etcd\"")), "");
    assert_eq!(warnings(&Config::default().describe()), "");
}

#[test]
fn a_list_may_be_a_toml_array_or_comma_separated_in_every_source() {
    for (key, one, other) in [
        ("server_names", "a.test", "b.test"),
        ("etcd_endpoints", "http://127.0.0.1:1", "http://[::1]:2"),
        ("peers", "a.test", "spiffe://test/b"),
    ] {
        let expected = file(&format!("{key} = '{one},{other}'")).resolve().unwrap();
        let array = format!("['{one}', '{other}']");
        assert_eq!(file(&format!("{key} = {array}")).resolve().unwrap(), expected, "{key}");
        let flags = pairs(&[(key, &array)]);
        assert_eq!(Sources { flags, ..Sources::default() }.resolve().unwrap(), expected, "{key}");
        assert_eq!(file(&format!("{key} = []")).resolve().unwrap(), Config::default(), "{key}");
        // An array must hold only strings, and each string only one item.
        for invalid in [format!("['{one}', 2]"), format!("['{one},{other}']")] {
            assert_eq!(file(&format!("{key} = {invalid}")).resolve().unwrap_err().key(), key, "{invalid}");
        }
    }
}
