//! The `store` key, and the keys for `store = "etcd"`. Each description is the key's help text.
//!
//! The coordinators of a cluster divide the clients (named producers of transactions) into *partitions*. Each partition
//! has one owner at a time, and a log of its changes in etcd. To *fold* that log is to compact it.

use ratified_cluster::partition::Partitions;
use ratified_protocol::MAX_PARTITIONS;

use super::{Key, Kind};
use crate::config::{ServerName, StoreKind, endpoint::Endpoint};

/// Defines a key for an optional path in `EtcdConfig`. Empty text means `None`.
macro_rules! optional_file {
    ($name:literal, $field:ident, $description:literal) => {
        Key {
            name: $name,
            description: $description,
            kind: Kind::Text {
                accepts: "a path, or empty",
                get: |c| c.etcd.$field.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
                set: |c, v| {
                    c.etcd.$field = (!v.is_empty()).then(|| v.into());
                    Some(())
                },
            },
        }
    };
}

/// The keys, in the order in which they are printed. In `get` and `set`, `c` is the `Config` and `v` the new value.
pub(super) const ETCD_KEYS: &[Key] = &[
    Key {
        name: "store",
        description: "where the state is stored: in data_dir or PostgreSQL for one coordinator, or in etcd for a \
                      cluster",
        kind: Kind::Text {
            accepts: "\"embedded\", \"etcd\" or \"postgres\"",
            get: |c| c.store.as_str().to_owned(),
            set: |c, v| {
                c.store = StoreKind::from_name(v)?;
                Some(())
            },
        },
    },
    Key {
        name: "etcd_endpoints",
        description: "client URLs of all members of one etcd cluster",
        kind: Kind::List {
            accepts: "URLs such as http://127.0.0.1:2379, as a list or separated by commas",
            get: |c| c.etcd.endpoints.iter().map(Endpoint::as_str).collect::<Vec<_>>().join(","),
            set: |c, v| {
                c.etcd.endpoints = parse_endpoints(v)?;
                Some(())
            },
        },
    },
    Key {
        name: "etcd_prefix",
        description: "key prefix of this store in etcd",
        kind: Kind::Text {
            accepts: "1..=200 characters of A-Z a-z 0-9 . _ - and single slashes between them",
            get: |c| c.etcd.prefix.prefix().to_owned(),
            set: |c, v| {
                c.etcd.prefix = v.parse().ok()?;
                Some(())
            },
        },
    },
    Key {
        name: "partitions",
        description: "number of partitions that clients are divided into; fixed when the store is created",
        kind: Kind::Integer {
            unit: "partitions",
            min: 1,
            max: MAX_PARTITIONS as u64,
            get: |c| c.etcd.partitions.count().into(),
            set: |c, v| {
                // The value is already within `min..=max`, so neither conversion fails.
                let partitions = u16::try_from(v).ok().and_then(|count| Partitions::new(count).ok());
                c.etcd.partitions = partitions.unwrap_or_default();
            },
        },
    },
    Key {
        name: "advertise_url",
        description: "URL at which peers and clients reach this coordinator; defaults to the listen address",
        kind: Kind::Text {
            accepts: "a URL such as http://ratifyd-1.example:7117, or empty",
            get: |c| c.etcd.advertise_url.clone(),
            set: |c, v| {
                c.etcd.advertise_url = parse_advertise_url(v)?;
                Some(())
            },
        },
    },
    Key {
        name: "peers",
        description: "names in the coordinators' certificates; only these may forward a request on behalf of a caller",
        kind: Kind::List {
            accepts: "DNS names and URIs, as a list or separated by commas",
            get: |c| c.etcd.peers.join(","),
            set: |c, v| {
                c.etcd.peers = parse_peers(v)?;
                Some(())
            },
        },
    },
    integer!(
        "lease_ttl_seconds",
        2..=60,
        "seconds",
        etcd.lease_ttl_seconds,
        "time after which a silent coordinator loses its partitions; roughly the failover time"
    ),
    integer!(
        "rebalance_delay_seconds",
        0..=3600,
        "seconds",
        etcd.rebalance_delay_seconds,
        "time the set of coordinators must be stable before partitions are rebalanced"
    ),
    integer!(
        "etcd_request_timeout_ms",
        100..=60_000,
        "milliseconds",
        etcd.request_timeout_ms,
        "timeout for one etcd member before the next is tried"
    ),
    Key {
        name: "etcd_user",
        description: "etcd user name, if etcd requires authentication",
        kind: Kind::Text {
            accepts: "a name, or empty",
            get: |c| c.etcd.user.clone(),
            set: |c, v| {
                c.etcd.user = v.to_owned();
                Some(())
            },
        },
    },
    optional_file!("etcd_password_file", password_file, "file with the password of etcd_user; read at each login"),
    optional_file!(
        "etcd_ca_file",
        ca_file,
        "PEM CA certificates for etcd; defaults to the system's; reloaded on change"
    ),
    optional_file!("etcd_cert_file", cert_file, "PEM client certificate for etcd; reloaded on change"),
    optional_file!("etcd_key_file", key_file, "PEM private key of etcd_cert_file; reloaded on change"),
    // The largest possible record fits in a log entry of the lowest size.
    integer!(
        "etcd_max_entry_bytes",
        262_144..=1_048_576,
        "bytes",
        etcd.max_entry_bytes,
        "maximum size of a log entry in etcd; larger batches are split"
    ),
    integer!(
        "fold_log_bytes",
        65_536..=67_108_864,
        "bytes",
        etcd.fold_log_bytes,
        "size at which a partition's log in etcd is compacted; writes wait at four times this size"
    ),
    integer!(
        "etcd_compact_interval_seconds",
        0..=86_400,
        "seconds",
        etcd.compact_interval_seconds,
        "interval for compacting etcd's history, for all its keys; use 0 if etcd compacts automatically"
    ),
    integer!(
        "etcd_quota_bytes",
        1_048_576..=1_099_511_627_776,
        "bytes",
        etcd.quota_bytes,
        "etcd's --quota-backend-bytes; new transactions are rejected once a member's file reaches 90%"
    ),
];

/// Parses comma-separated URLs. Returns `None` if any is invalid.
fn parse_endpoints(text: &str) -> Option<Vec<Endpoint>> {
    list_items(text).map(|item| item.parse().ok()).collect()
}

/// Parses comma-separated certificate names. An item with a colon is a URI, and any other must be a DNS name.
fn parse_peers(text: &str) -> Option<Vec<String>> {
    let parse_peer = |item: &str| {
        if item.contains(':') {
            return Some(item.to_owned());
        }
        item.parse::<ServerName>().ok().map(|name| name.as_str().to_owned())
    };
    list_items(text).map(parse_peer).collect()
}

/// Splits `text` at commas, trims the items, and skips empty ones.
fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Accepts empty text, or a URL without a path, which is the same form as an etcd endpoint.
fn parse_advertise_url(text: &str) -> Option<String> {
    if text.is_empty() {
        return Some(String::new());
    }
    text.parse::<Endpoint>().ok().map(|url| url.as_str().to_owned())
}
