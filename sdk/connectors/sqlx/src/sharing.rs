//! Notices that the records of one transaction may have affected each other. No I/O.
//!
//! A function that was written for a transaction of its own relies on the commit to end its state. Both checks are part
//! of the flush, so they need no request of their own.
//!
//! * In PostgreSQL, that state is a setting, a role or the rows of a temporary table.
//! * In MySQL, it is the snapshot that the first `SELECT` has fixed.

use crate::{
    dialect::Postgres,
    statements::{Reply, Statements as _, text},
};

/// Names a setting that does not exist, so that reading it fails.
pub(crate) const HAS_STATE: &str = "records of SqlSink share state";

pub(crate) const SHARED_STATE: &str = "the handler leaves a setting, a role or temporary rows in its transaction, \
    which later records inherit. Call transaction_per_input(true) on the SqlSink, or commit each record alone in your \
    own loop. If no record can be affected, call transaction_per_input(false)";
pub(crate) const SHARED_SNAPSHOT: &str = "several records have read from one snapshot at REPEATABLE READ, so a read \
    after a lock can be stale. Call transaction_per_input(true) on the SqlSink, or commit each record alone in your \
    own loop. To share transactions, choose a level with isolation(..)";

/// The built-in settings that can change what a statement reads or writes.
const SETTINGS: &str = "'search_path', 'timezone', 'datestyle', 'intervalstyle', 'row_security', \
    'session_replication_role', 'application_name', 'default_text_search_config', 'extra_float_digits', 'lc_monetary', \
    'lc_numeric', 'lc_time', 'default_transaction_isolation'";
/// Finds the name in `current_setting('app.tenant')`.
const CUSTOM_NAME: &str = "'current_setting[[:space:]]*[(][[:space:]]*''([[:alnum:]_$]+[.][[:alnum:]_.$]+)''', 'gi'";
/// The two functions `current_setting`, as a stored expression refers to them.
const CALLS: &str = "~ ':funcid (2077|3294) '";
/// Lower ids are those of the system's own objects.
const FIRST_USER_ID: u32 = 16_384;

/// Returns the name and value of each setting that matters. `pg_settings` hides custom ones, so this searches the code
/// that reads them.
pub(crate) fn find_settings() -> String {
    format!(
        "SELECT name, coalesce(current_setting(name, true), '') FROM (SELECT unnest(ARRAY[{SETTINGS}]) UNION SELECT \
         lower(found[1]) FROM (SELECT prosrc FROM pg_proc WHERE oid >= {FIRST_USER_ID} UNION ALL SELECT \
         pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adbin::text {CALLS} UNION ALL SELECT pg_get_expr(conbin, \
         conrelid) FROM pg_constraint WHERE conbin::text {CALLS} UNION ALL SELECT concat(pg_get_expr(polqual, \
         polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy UNION ALL SELECT pg_get_ruledef(oid) FROM \
         pg_rewrite WHERE oid >= {FIRST_USER_ID} AND ev_action::text {CALLS} UNION ALL SELECT statement FROM \
         pg_prepared_statements) AS code (source), regexp_matches(source, {CUSTOM_NAME}) AS found) AS names (name)"
    )
}

/// Fails with [`HAS_STATE`] unless the session has this role and these settings, and the transaction has filled no
/// temporary table.
pub(crate) fn check_state(role: &str, settings: Option<&[[String; 2]]>) -> String {
    let mut signs = vec![format!("({}) <> {}", Postgres::ROLE, text::<Postgres>(role))];
    if let Some(settings) = settings {
        let mut names = Vec::new();
        for [name, value] in settings {
            let name = text::<Postgres>(name);
            signs.push(format!("coalesce(current_setting({name}, true), '') <> {}", text::<Postgres>(value)));
            names.push(name);
        }
        // The handler's own statements are prepared only on its connection.
        signs.push(format!(
            "EXISTS (SELECT FROM pg_prepared_statements, regexp_matches(statement, {CUSTOM_NAME}) AS found \
             WHERE lower(found[1]) NOT IN ({}) AND current_setting(found[1], true) <> '')",
            names.join(", ")
        ));
        signs.push(
            "pg_my_temp_schema() <> 0 AND EXISTS (SELECT FROM pg_locks JOIN pg_class c ON c.oid = relation \
             WHERE pid = pg_backend_pid() AND CASE WHEN relnamespace = pg_my_temp_schema() AND relkind = 'r' \
             THEN pg_relation_size(c.oid) > 0 END)"
                .to_owned(),
        );
    }
    format!(
        "SELECT FROM (SELECT current_setting('{HAS_STATE}' || left(random()::text, 0)) WHERE {}) AS checked",
        signs.join(" OR ")
    )
}

/// Gives each of these settings that the transaction has changed its value again, until the transaction ends.
pub(crate) fn reset_settings(settings: &[[String; 2]]) -> String {
    let row = |[name, value]: &[String; 2]| format!("({}, {})", text::<Postgres>(name), text::<Postgres>(value));
    format!(
        "SELECT FROM (SELECT set_config(name, value, true) FROM (VALUES {}) AS settings (name, value) \
         WHERE coalesce(current_setting(name, true), '') <> value) AS restored",
        Vec::from_iter(settings.iter().map(row)).join(", ")
    )
}

/// Returns the session's number of `SELECT` statements in MySQL, including those of procedures and triggers.
pub(crate) const COUNT_READS: &str = "SHOW SESSION STATUS LIKE 'Com_select'";

/// Removes the result of [`COUNT_READS`] from a reply.
pub(crate) fn take_reads(reply: &mut Reply) -> Option<u64> {
    let start = reply.0.iter().position(|value| value == "Com_select")?;
    reply.0.drain(start..reply.0.len().min(start + 2)).next_back()?.parse().ok()
}
