//! Recognizes the tables in which Ratified keeps its own state. They are never captured, in any schema.

use super::catalog::Relation;

/// The start of a table's name, and columns that it has. With an empty start, it must have no other columns.
const SIGNATURES: [(&str, &[&str]); 8] = [
    ("marker", &["sink", "client", "txn_id", "checkpoint", "written_at", "seen_at"]),
    ("owner", &["sink", "client", "epoch", "since"]),
    ("staged", &["sink", "client", "txn_id", "id", "parts", "staged_at"]),
    ("staged_", &["ratified_id", "ratified_seq"]),
    ("deleted_", &["ratified_expires_at"]),
    // The decisions of half messages.
    ("", &["txn_id", "client", "outcome", "written_at", "message"]),
    // The coordinator's store.
    ("", &["id", "format", "store_id", "state", "loads", "nonce"]),
    ("", &["batch", "needs_from", "nonce", "changes"]),
];

pub(super) fn values() -> String {
    SIGNATURES.map(|(prefix, columns)| format!("('{prefix}', '{{{}}}'::name[])", columns.join(","))).join(", ")
}

/// The rule of `members.sql`, for a table that may no longer exist.
pub(super) fn includes(relation: &Relation) -> bool {
    SIGNATURES.iter().any(|(prefix, names)| {
        relation.name.starts_with(prefix)
            && (!prefix.is_empty() || relation.columns.len() == names.len())
            && names.iter().all(|name| relation.columns.iter().any(|column| column.name == *name))
    })
}
