//! The configuration keys for the listeners, TLS, the data directory, retention, limits and telemetry.
//!
//! Each entry has the key's name, its help text, and the field of `Config` that it sets. Most use the macro from
//! `mod.rs`: `integer!(name, min..=max, unit, field, help text)`. A field such as `periods.gc_ms * 1000` is stored in
//! milliseconds and configured in seconds.

use super::{Key, Kind};
use crate::config::{ClientAuth, TlsVersion};

const GIB: u64 = 1 << 30;

/// The keys, in the order in which they are printed. In `get` and `set`, `c` is the `Config` and `v` the new value.
pub(super) const KEYS: &[Key] = &[
    Key {
        name: "listen",
        description: "listen address; port 0 picks a free port",
        kind: Kind::Address { get: |c| c.listen, set: |c, v| c.listen = v },
    },
    Key {
        name: "operator_listen",
        description: "additional listen address for operators, with 64 reserved connections and reserved queue \
                      capacity",
        kind: Kind::Text {
            accepts: "an address and port such as \"127.0.0.1:7118\", or an empty string",
            get: |c| c.operator_listen.map(|address| address.to_string()).unwrap_or_default(),
            set: |c, v| {
                c.operator_listen = if v.is_empty() { None } else { Some(v.parse().ok()?) };
                Some(())
            },
        },
    },
    Key {
        name: "insecure_allow_remote",
        description: "allow a non-loopback listen address without TLS or authentication",
        kind: Kind::Flag { get: |c| c.insecure_allow_remote, set: |c, v| c.insecure_allow_remote = v },
    },
    Key {
        name: "server_names",
        description: "DNS names accepted in Host, besides IP addresses, localhost and the certificate's names",
        kind: Kind::Names { get: |c| &c.server_names, set: |c, v| c.server_names = v },
    },
    Key {
        name: "token_file",
        description: "file of token hashes and permissions; authentication is disabled without it",
        kind: Kind::File { get: |c| c.token_file.as_ref(), set: |c, v| c.token_file = v },
    },
    Key {
        name: "tls_certificate",
        description: "server certificate chain (PEM); enables TLS and disables plain HTTP",
        kind: Kind::File { get: |c| c.tls_certificate.as_ref(), set: |c, v| c.tls_certificate = v },
    },
    Key {
        name: "tls_key",
        description: "server private key (PEM); must be readable only by its owner",
        kind: Kind::File { get: |c| c.tls_key.as_ref(), set: |c, v| c.tls_key = v },
    },
    Key {
        name: "tls_client_ca",
        description: "CA certificates (PEM) that verify client certificates",
        kind: Kind::File { get: |c| c.tls_client_ca.as_ref(), set: |c, v| c.tls_client_ca = v },
    },
    Key {
        name: "tls_client_auth",
        description: "whether client certificates are requested or required",
        kind: Kind::Choice {
            choices: &ClientAuth::NAMES,
            get: |c| c.tls_client_auth.as_str(),
            set: |c, v| c.tls_client_auth = ClientAuth::from_name(v),
        },
    },
    Key {
        name: "tls_min_version",
        description: "minimum TLS version",
        kind: Kind::Choice {
            choices: &TlsVersion::NAMES,
            get: |c| c.tls_min_version.as_str(),
            set: |c, v| c.tls_min_version = TlsVersion::from_name(v),
        },
    },
    Key {
        name: "data_dir",
        description: "data directory; used by one process at a time",
        kind: Kind::Path { get: |c| c.data_dir.clone(), set: |c, v| c.data_dir = v },
    },
    // Retention. A *client* is a named producer of transactions, like a Kafka transactional id. When one of its
    // transactions finishes, the coordinator retains the *outcome* (committed or aborted) for later lookups. Outcomes
    // are removed by age and by count. The `transaction_meta_*` keys take their names from Pulsar's PIP-255.
    integer!(
        "transaction_meta_persist_count",
        0..=1_000_000,
        "outcomes",
        limits.persist_count,
        "number of newest commits, and of newest aborts, retained per client; 0 retains none past gc_retention_seconds"
    ),
    Key {
        name: "transaction_meta_persist_time_in_hour",
        description: "age at which an outcome expires; a client's last commit never does",
        kind: Kind::Hours {
            zero_disables: false,
            get_ms: |c| Some(c.limits.persist_time_ms),
            set_ms: |c, v| c.limits.persist_time_ms = v.unwrap_or_default(),
        },
    },
    integer!(
        "min_committed_per_client",
        0..=10_000_000,
        "outcomes",
        limits.min_committed_per_client,
        "newest commits per client that never expire by age, since a checkpoint may list several"
    ),
    integer!(
        "transaction_meta_expire_check_interval_in_second",
        1..=86_400,
        "seconds",
        periods.expiry_ms * 1000,
        "interval between scans for expired outcomes"
    ),
    integer!(
        "timeout_sweep_interval_seconds",
        1..=86_400,
        "seconds",
        periods.timeouts_ms * 1000,
        "maximum interval between timeout scans; a scan also runs at the next deadline"
    ),
    integer!(
        "gc_interval_seconds",
        1..=86_400,
        "seconds",
        periods.gc_ms * 1000,
        "how often outcomes beyond the count are evicted"
    ),
    integer!(
        "gc_retention_seconds",
        0..=31_536_000,
        "seconds",
        limits.gc_retention_ms * 1000,
        "no outcome younger than this is evicted by count"
    ),
    integer!(
        "max_outcomes_per_client",
        1..=10_000_000,
        "outcomes",
        limits.max_outcomes_per_client,
        "hard limit on commits, and on aborts, retained per client; at least transaction_meta_persist_count applies"
    ),
    // A *tombstone* is what remains of a deleted client, so that its epochs and transaction ids are never reused.
    Key {
        name: "client_retention_hours",
        description: "idle time after which a client without transactions or outcomes becomes a tombstone; 0 = never",
        kind: Kind::Hours {
            zero_disables: true,
            get_ms: |c| c.limits.client_retention_ms,
            set_ms: |c, v| c.limits.client_retention_ms = v,
        },
    },
    integer!(
        "max_clients",
        1..=100_000_000,
        "clients",
        limits.max_clients,
        "maximum number of clients, excluding tombstones"
    ),
    integer!(
        "max_open_per_client",
        1..=1_000_000,
        "transactions",
        limits.max_open_per_client,
        "maximum OPEN transactions per client"
    ),
    integer!(
        "max_unfinished_per_client",
        1..=10_000_000,
        "transactions",
        limits.max_unfinished_per_client,
        "maximum OPEN, PREPARED, COMMITTING and ABORTING transactions per client; at least max_open_per_client \
         applies"
    ),
    // This limits the requests that the state machine holds on to and responds to later.
    integer!(
        "max_waiting",
        0..=1_000_000,
        "requests",
        limits.max_waiting,
        "maximum long-polling and multi-step requests; further ones get the current state or 429"
    ),
    integer!(
        "max_audit_records",
        100..=1_000_000,
        "records",
        limits.max_audit_records,
        "maximum audit records; the oldest is dropped, or new actions are rejected if it is less than a day old"
    ),
    Key {
        name: "audit_retention_hours",
        description: "age at which an audit record is dropped; at least one day applies",
        kind: Kind::Hours {
            zero_disables: false,
            get_ms: |c| Some(c.limits.audit_retention_ms),
            set_ms: |c, v| c.limits.audit_retention_ms = v.unwrap_or_default(),
        },
    },
    // HTTP limits. A *batch request* is one HTTP request with many operations.
    integer!("max_body_bytes", 1024..=GIB, "bytes", max_body_bytes, "maximum request body size"),
    integer!("max_batch_body_bytes", 1024..=GIB, "bytes", max_batch_body_bytes, "maximum body size of a batch request"),
    integer!(
        "max_connections",
        1..=1_000_000,
        "connections",
        max_connections,
        "maximum concurrent connections, lowered to fit the open file limit; further ones wait"
    ),
    integer!(
        "max_connections_per_address",
        0..=1_000_000,
        "connections",
        max_connections_per_address,
        "maximum connections per address (IPv6: per /64); 0 = half of max_connections"
    ),
    integer!(
        "max_head_bytes",
        8192..=1_048_576,
        "bytes",
        max_head_bytes,
        "maximum size of a request line and its headers"
    ),
    integer!(
        "idle_timeout_ms",
        1..=3_600_000,
        "milliseconds",
        idle_timeout_ms,
        "timeout between requests on a connection, including the next request's headers"
    ),
    integer!("read_timeout_ms", 1..=3_600_000, "milliseconds", read_timeout_ms, "timeout for receiving a request body"),
    integer!(
        "write_timeout_ms",
        1..=3_600_000,
        "milliseconds",
        write_timeout_ms,
        "timeout for a client that stops reading a response"
    ),
    integer!(
        "max_reading_bytes",
        1024..=64 * GIB,
        "bytes",
        max_reading_bytes,
        "memory for request bodies being received; the first 1024 bytes of each are not counted"
    ),
    integer!(
        "max_reading_bytes_per_address",
        0..=64 * GIB,
        "bytes",
        max_reading_bytes_per_address,
        "share of max_reading_bytes per address; 0 = half, but at least max_batch_body_bytes"
    ),
    integer!(
        "max_discard_bytes",
        0..=64 * GIB,
        "bytes",
        max_discard_bytes,
        "how much of a rejected request is drained so that the client can read the error"
    ),
    integer!(
        "discard_timeout_ms",
        1..=60_000,
        "milliseconds",
        discard_timeout_ms,
        "timeout for draining a rejected request"
    ),
    integer!(
        "max_transaction_bytes",
        1_048_576..=1024 * GIB,
        "bytes",
        max_transaction_bytes,
        "maximum memory of unfinished transactions and payloads"
    ),
    // The *writer* is the thread that takes requests from a queue, applies them and makes them durable.
    integer!("max_queue", 1..=10_000_000, "requests", max_queue, "maximum requests queued for the writer"),
    integer!(
        "max_queue_bytes",
        1024..=64 * GIB,
        "bytes",
        max_queue_bytes,
        "maximum total body size of queued requests"
    ),
    // In the next two keys, "batch" means a group commit: one durable write that covers many requests.
    integer!("max_batch_requests", 1..=1_000_000, "requests", max_batch_requests, "maximum requests per durable write"),
    integer!(
        "max_batch_bytes",
        1024..=GIB,
        "bytes",
        max_batch_bytes,
        "total body size at which a durable write takes no further requests"
    ),
    integer!(
        "storage_timeout_ms",
        1..=3_600_000,
        "milliseconds",
        storage_timeout_ms,
        "timeout for a write and its sync, after which the store counts as failed"
    ),
    integer!(
        "shutdown_timeout_ms",
        0..=3_600_000,
        "milliseconds",
        shutdown_timeout_ms,
        "grace period for running requests at shutdown"
    ),
    integer!(
        "writer_timeout_ms",
        1..=3_600_000,
        "milliseconds",
        writer_timeout_ms,
        "how long /readyz and /metrics wait for the writer to respond"
    ),
    integer!(
        "max_log_queue_bytes",
        4096..=GIB,
        "bytes",
        max_log_queue_bytes,
        "log buffer for a blocked stderr; further lines are dropped and counted"
    ),
    integer!(
        "backup_bytes_per_second",
        65_536..=1024 * GIB,
        "bytes",
        backup_bytes_per_second,
        "read rate limit for backups, which protects commit latency"
    ),
    Key {
        name: "otlp_endpoint",
        description: "OpenTelemetry collector (OTLP over HTTP) for spans of requests with a sampled traceparent",
        kind: Kind::Text {
            accepts: "a URL such as http://127.0.0.1:4318 without credentials, or an empty string",
            get: |c| c.otlp_endpoint.clone().unwrap_or_default(),
            set: |c, v| {
                let is_url = is_http_url_without_credentials(v);
                c.otlp_endpoint = is_url.then(|| v.to_owned());
                // Empty text is valid too, and disables the export of spans.
                (is_url || v.is_empty()).then_some(())
            },
        },
    },
    integer!(
        "mark_interval_ms",
        1..=60_000,
        "milliseconds",
        mark_interval_ms,
        "minimum interval between updates of the MARK file, which records the last synced batch"
    ),
    integer!(
        "log_segment_bytes",
        65_536..=GIB,
        "bytes",
        log_segment_bytes,
        "maximum log segment size; segments start at 1 MiB and double, and one is preallocated"
    ),
];

/// Returns whether `text` is an HTTP or HTTPS URL without credentials, which the HTTP API would reveal to its callers.
fn is_http_url_without_credentials(text: &str) -> bool {
    let Ok(url) = reqwest::Url::parse(text) else { return false };
    matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none()
}
