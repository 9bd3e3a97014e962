//! The keys for `store = "postgres"`. Each description is the key's help text.

use super::{Key, Kind};

/// The keys, in the order in which they are printed. In `get` and `set`, `c` is the `Config` and `v` the new value.
pub(super) const POSTGRES_KEYS: &[Key] = &[
    Key {
        name: "postgres_url",
        description: "the database; shown as *** because it may contain a password",
        kind: Kind::Text {
            accepts: "a URL such as postgresql://ratifyd@db.example/shop, or key=value pairs",
            get: |c| c.postgres.redacted_url().to_owned(),
            set: |c, v| {
                v.clone_into(&mut c.postgres.url);
                Some(())
            },
        },
    },
    Key {
        name: "postgres_schema",
        description: "schema of this store's tables; give each coordinator of a database its own",
        kind: Kind::Text {
            accepts: "a name of 1..=63 bytes",
            get: |c| c.postgres.schema.clone(),
            set: |c, v| {
                v.clone_into(&mut c.postgres.schema);
                Some(())
            },
        },
    },
    Key {
        name: "postgres_password_file",
        description: "file with the database password; read for each new connection",
        kind: Kind::File { get: |c| c.postgres.password_file.as_ref(), set: |c, v| c.postgres.password_file = v },
    },
    integer!(
        "postgres_request_timeout_ms",
        1..=3_600_000,
        "milliseconds",
        postgres.request_timeout_ms,
        "timeout for one connection attempt or statement before it is retried"
    ),
];
