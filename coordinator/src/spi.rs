//! Internal items for `ratifyd`, `ratifyd-migrate`, the SDK and this project's tests.
//!
//! Applications should not use this module. Any release may change or remove any of its items.

pub use crate::{
    access::check_files,
    backup::{
        check::{CheckReport, Finding, check_store},
        legacy_import::import_legacy,
    },
    clock::{Clock, SystemClock},
    config::{Periods, ServerName, ServerNameError, Sources},
    coordinator::{listen_with, start_on_data_dir},
    error::ClusterError,
    http::Frontend,
    reload::Reloader,
    systemd::Supervisor,
    telemetry::log::{LogFormat, flush_log, log_to_stderr, print_to_stderr},
};

/// Moving a store between a data directory and etcd or PostgreSQL, and accepting a restored database.
pub mod migration {
    pub use crate::migration::{
        Accepted, MoveError, Moved, Progress, ProgressCallback, Step, accept_restore, to_dir, to_etcd,
    };

    /// The same operations for a store in PostgreSQL.
    #[cfg(feature = "postgres")]
    pub mod postgres {
        pub use crate::migration::postgres::{accept_restore, from_dir, to_dir};
    }
}

/// Durable storage: the [`Store`](store::Store) trait and its implementations.
pub mod store {
    pub use crate::store::{
        Batch, BatchLimits, Change, Claim, EmbeddedOptions, EmbeddedStore, ErrorKind, MemoryStore, Snapshot, Store,
        StoreError, StoreStatus, Throttle, Visit,
    };

    /// The encoding of records as keys and values.
    pub mod codec {
        pub use crate::store::codec::{Entry, Meta, decode, encode_key, encode_meta, encode_write};
    }

    /// The store of one partition in etcd, and the client of etcd.
    pub mod etcd {
        pub use crate::{
            config::{Endpoint, EndpointError},
            store::etcd::{
                ClaimRequest, DbSize, EtcdOptions, EtcdStore, EtcdVersion, Gateway, GatewayError, GatewayOptions, Login,
            },
            tls::{TlsError, TlsFiles},
        };
    }

    /// The names and checks that `ratifyd-migrate` shares with the embedded store.
    pub mod legacy {
        pub use crate::store::log::legacy::{ENGINE, ORIGINAL, Stage, WORK, command, ensure_migrated};
    }

    /// The format of the embedded store's log.
    pub mod log {
        pub use crate::store::log::{
            chain::{Chain, Key},
            format::{
                BatchPosition, BatchRead, HEADER_BLOCK, HeaderProblem, Kind, SECTOR, SegmentHeader, decode_header,
                encode_batch, encode_end, encode_header, encoded_bytes, read_batch,
            },
        };
    }

    /// The store in PostgreSQL.
    #[cfg(feature = "postgres")]
    pub mod postgres {
        pub use crate::store::postgres::{PostgresOptions, PostgresStore};
    }
}

/// The request queue and group commit, without their threads.
pub mod writer {
    pub use crate::writer::{
        BatchCapacity, Inbox, LoadError, Loaded, Pipeline, QueuedRequest, RandomIds, Release, Sender, SubmitError,
        Sweeps, Turn, load,
    };
}
