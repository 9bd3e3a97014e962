//! Changes that stop a job until an operator accepts them. A token is the digest that identifies one such change.

use ratified_runtime::Cause;

use super::{
    catalog::Catalog,
    known::{Digest, Known, KnownTable, digest},
    review::{Finding, Kind},
    settings::Settings,
};

#[derive(Debug, thiserror::Error)]
#[error("{change}. {remedy}")]
pub(super) struct Unaccepted {
    pub(super) token: String,
    pub(super) change: String,
    remedy: String,
}

fn unaccepted(settings: &Settings, event: Digest) -> Option<String> {
    Some(format!("{:08x}", u32::from_be_bytes(event))).filter(|token| !settings.accepted.contains(token))
}

pub(super) fn require_accepted<'a>(
    settings: &Settings,
    findings: impl Iterator<Item = &'a Finding>,
) -> Result<(), Cause> {
    let findings: Vec<_> = findings.collect();
    if findings.is_empty() {
        return Ok(());
    }
    let texts: Vec<_> = findings.iter().map(|finding| finding.text.as_str()).collect();
    let events: Vec<_> = findings.iter().map(|finding| finding.event).collect();
    let Some(token) = unaccepted(settings, digest(&events)) else { return Ok(()) };
    let remedy = if findings.iter().all(|finding| finding.kind == Kind::Removed) {
        format!(
            "The stream does not delete those rows. To continue, use `accept`, resume with accept({token:?}), or set \
             allow_removed_tables(true)"
        )
    } else {
        format!(
            "The stream does not carry the affected rows. Set copy_tables(true) to send a truncation and all rows of \
             those tables. To continue without them, use `accept` or resume with accept({token:?})"
        )
    };
    Err(Cause::new(Unaccepted { token, change: texts.join("; "), remedy }))
}

/// Applies the policy for changed columns and names. One token covers all changes up to the present schema.
pub(super) fn require_allowed(settings: &Settings, change: &str, catalog: &Catalog) -> Result<(), Cause> {
    let present: Vec<_> = catalog.published().map(KnownTable::of).map(|table| (table.shape, table.versions)).collect();
    if let Some(token) = unaccepted(settings, digest(&present)).filter(|_| !settings.allow_schema_changes) {
        let remedy = format!(
            "Alter the target to match, and use `accept` or resume with accept({token:?}), or set \
             allow_schema_changes(true)"
        );
        return Err(Cause::new(Unaccepted { token, change: change.to_owned(), remedy }));
    }
    tracing::info!(change, "the source's schema changed");
    Ok(())
}

/// The published tables that a mirror has lost. Its sink stops for them only if the target still has them.
pub(super) fn removed_from_mirror(settings: &Settings, known: &Known, catalog: &Catalog) -> Option<Unaccepted> {
    let mut names = Vec::new();
    let mut events = Vec::new();
    for (oid, old) in known.tables.iter().filter(|(oid, old)| old.shape.is_some() && catalog.table(**oid).is_none()) {
        names.push(format!("{} (OID {oid})", old.name));
        events.push(digest(&("removed", oid, old.membership)));
    }
    if names.is_empty() || settings.allow_removed_tables {
        return None;
    }
    let token = unaccepted(settings, digest(&events))?;
    let change = format!("table {} was dropped or removed from the publication", names.join(", "));
    Some(Unaccepted { token, change, remedy: String::new() })
}
