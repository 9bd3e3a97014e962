//! The keys of a store that several coordinators share.

use ratified_cluster::Partitions;
use ratified_protocol::MAX_PARTITIONS;

use super::{Key, Kind};
use crate::config::{Config, ServerName, endpoint::Endpoint};

macro_rules! optional_file {
    ($name:literal, $field:ident, $about:literal) => {
        Key {
            name: $name,
            description: $about,
            kind: Kind::Text {
                takes: "a path, or empty",
                get: |c| c.etcd.$field.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
                set: |c, v| {
                    c.etcd.$field = (!v.is_empty()).then(|| v.into());
                    Some(())
                },
            },
        }
    };
}

/// Every one of them.
pub(super) const ETCD_KEYS: &[Key] = &[
    Key {
        name: "store",
        description: "where the state is stored: in data_dir or PostgreSQL for one coordinator, or in etcd for a cluster",
        kind: Kind::Text {
            takes: "\"embedded\", \"etcd\" or \"postgres\"",
            get: |c| c.store_name().to_owned(),
            set: Config::set_store,
        },
    },
    Key {
        name: "etcd_endpoints",
        description: "client URLs of all members of one etcd cluster",
        kind: Kind::List {
            takes: "URLs such as http://127.0.0.1:2379, as a list or separated by commas",
            get: |c| c.etcd.endpoints.iter().map(Endpoint::as_str).collect::<Vec<_>>().join(","),
            set: |c, v| endpoints(v).map(|endpoints| c.etcd.endpoints = endpoints),
        },
    },
    Key {
        name: "etcd_prefix",
        description: "key prefix of this store in etcd",
        kind: Kind::Text {
            takes: "1..=200 characters of A-Z a-z 0-9 . _ - and single slashes between them",
            get: |c| c.etcd.prefix.prefix().to_owned(),
            set: |c, v| v.parse().ok().map(|prefix| c.etcd.prefix = prefix),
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
            set: |c, n| {
                let partitions = u16::try_from(n).ok().and_then(|n| Partitions::new(n).ok());
                c.etcd.partitions = partitions.unwrap_or_default();
            },
        },
    },
    Key {
        name: "advertise_url",
        description: "URL at which peers and clients reach this coordinator; defaults to the listen address",
        kind: Kind::Text {
            takes: "a URL such as http://ratifyd-1.example:7117, or empty",
            get: |c| c.etcd.advertise_url.clone(),
            set: |c, v| advertised(v).map(|url| c.etcd.advertise_url = url),
        },
    },
    Key {
        name: "peers",
        description: "names in the coordinators' certificates; only these may forward a request on behalf of a caller",
        kind: Kind::List {
            takes: "DNS names and URIs, as a list or separated by commas",
            get: |c| c.etcd.peers.join(","),
            set: |c, v| peers(v).map(|peers| c.etcd.peers = peers),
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
            takes: "a name, or empty",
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

fn endpoints(text: &str) -> Option<Vec<Endpoint>> {
    let texts = text.split(',').map(str::trim).filter(|text| !text.is_empty());
    texts.map(|text| text.parse().ok()).collect()
}

fn peers(text: &str) -> Option<Vec<String>> {
    let texts = text.split(',').map(str::trim).filter(|text| !text.is_empty());
    let name = |text: &str| match text.contains(':') {
        true => Some(text.to_owned()),
        false => text.parse::<ServerName>().ok().map(|name| name.as_str().to_owned()),
    };
    texts.map(name).collect()
}

/// Written as members of etcd are: a URL without a path.
fn advertised(text: &str) -> Option<String> {
    if text.is_empty() {
        return Some(String::new());
    }
    text.parse::<Endpoint>().ok().map(|url| url.as_str().to_owned())
}
