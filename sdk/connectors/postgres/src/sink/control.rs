//! The control tables.
//!
//! A later release may add tables, and columns that are nullable or have a default. It marks an incompatible table with
//! the comment `ratified format N`; no such comment means format 1. Earlier releases reject any added column, so
//! additions belong in new tables, or in [notes](super::notes), while those may share the schema.

use futures_util::future::BoxFuture;
use ratified_runtime::SinkError;
use tokio_postgres::{Row, error::SqlState};

use super::{config::Settings, definition};
use crate::database::{Failure, Session, TypedValues, identifier, literal, value_at};

const TABLES: [&str; 4] = ["marker", "owner", "staged", "staged_id"];
/// The key of the advisory lock that serializes the creation of tables by concurrent opens. It is "ratified" in ASCII.
pub(crate) const DDL_LOCK: i64 = 0x7261_7469_6669_6564;

/// Idempotent SQL that creates the control tables, for databases where the job's role cannot.
///
/// * `marker`: one row per commit, written in the same transaction as the data.
/// * `owner`: the newest epoch of each client.
/// * `staged`: pending [`Staging::Ledger`](super::Staging::Ledger) transactions, whose rows are in `staged_...` tables.
///   Rows with id 0 hold each client's claims, the identity of its tables, and the state of jobs without a disk.
///
/// Never empty these tables, and never delete the rows of `staged` with `id = 0`.
///
/// Run the SQL of `control_tables("ratified")` as another role, and then grant access:
///
/// ```sql
/// GRANT USAGE ON SCHEMA ratified TO job;
/// GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ratified TO job;
/// GRANT USAGE ON ALL SEQUENCES IN SCHEMA ratified TO job;
/// ```
///
/// # Rotating logins
/// Let a group role own the control schema, and make each login a member. The job gives its control tables to that
/// role.
///
/// A new login waits for the old one's open transaction. With `pg_signal_backend`, it also ends the transaction of a
/// frozen copy.
///
/// Only the role that prepared a transaction can finish it. With prepared transactions, run
/// `ALTER ROLE login SET role = the_group`.
pub fn control_tables(schema: &str) -> String {
    format!("CREATE SCHEMA IF NOT EXISTS {};\n{}", identifier(schema), tables_in(schema))
}

fn tables_in(schema: &str) -> String {
    let schema = identifier(schema);
    let key = "sink text COLLATE \"C\" NOT NULL, client text COLLATE \"C\" NOT NULL";
    format!(
        "CREATE TABLE IF NOT EXISTS {schema}.marker ({key}, txn_id uuid NOT NULL, checkpoint numeric(20),
    written_at timestamptz NOT NULL DEFAULT now(), seen_at timestamptz, PRIMARY KEY (sink, client, txn_id));
CREATE INDEX IF NOT EXISTS marker_unseen ON {schema}.marker (sink, client) WHERE seen_at IS NULL;
CREATE TABLE IF NOT EXISTS {schema}.owner ({key}, epoch numeric(20) NOT NULL,
    since timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (sink, client));
CREATE SEQUENCE IF NOT EXISTS {schema}.staged_id;
CREATE TABLE IF NOT EXISTS {schema}.staged ({key}, txn_id uuid NOT NULL, id bigint NOT NULL, parts text NOT NULL,
    staged_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (sink, client, txn_id));
"
    )
}

/// Creates the tables if any is missing, which alone needs the CREATE privilege. Then checks that they can be used.
pub(super) fn ensure<'a>(session: &'a Session, settings: &'a Settings) -> BoxFuture<'a, Result<(), SinkError>> {
    Box::pin(async move {
        if !exist(session, settings).await? {
            check_destination(session, settings).await?;
            create(session, settings).await?;
        }
        check(session, settings).await
    })
}

pub(super) async fn check_without_creating(session: &Session, settings: &Settings) -> Result<(), SinkError> {
    if exist(session, settings).await? { check(session, settings).await } else { Ok(()) }
}

/// Runs a statement that inserts into a control table, and creates the tables if it finds none.
pub(super) async fn write(
    session: &Session,
    settings: &Settings,
    doing: &str,
    sql: &str,
    values: TypedValues<'_>,
) -> Result<Vec<Row>, SinkError> {
    let mut written = session.query_typed(doing, sql, values).await;
    if written.as_ref().is_err_and(is_missing) {
        ensure(session, settings).await?;
        written = session.query_typed(doing, sql, values).await;
    }
    written.map_err(Failure::into_determinate)
}

pub(super) fn is_missing(failure: &Failure) -> bool {
    failure.is(&SqlState::UNDEFINED_TABLE) || failure.is(&SqlState::INVALID_SCHEMA_NAME)
}

/// Treats a control table that does not exist as empty. Only for statements outside a transaction.
pub(super) fn or_empty<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    result.or_else(|failure| if is_missing(&failure) { Ok(T::default()) } else { Err(failure) })
}

async fn exist(session: &Session, settings: &Settings) -> Result<bool, SinkError> {
    let doing = "find the control tables";
    let query = "SELECT FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE nspname = $1 AND relname = ANY($2)";
    let found = session.query(doing, query, &[&settings.schema, &TABLES.as_slice()]).await;
    Ok(found.map_err(Failure::into_determinate)?.len() == TABLES.len())
}

/// A database without the target tables is probably the wrong one, and must not get control tables.
async fn check_destination(session: &Session, settings: &Settings) -> Result<(), SinkError> {
    if let Some(mirror) = &settings.mirrored {
        mirror.check_target(settings).await?;
    }
    for table in &settings.tables {
        definition::find(session, table).await?;
    }
    Ok(())
}

async fn create(session: &Session, settings: &Settings) -> Result<(), SinkError> {
    let schema = &settings.schema;
    let doing = format!("create the control tables in schema {schema:?}");
    let query = "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1), quote_ident(current_user)";
    let row = session.query_one(&doing, query, &[schema]).await.map_err(Failure::into_determinate)?;
    let has_schema: bool = value_at(&row, 0, &doing)?;
    let role: String = value_at(&row, 1, &doing)?;
    // CREATE SCHEMA IF NOT EXISTS needs a privilege on the database even if the schema exists.
    let tables = if has_schema { tables_in(schema) } else { control_tables(schema) };
    // One string of statements is one transaction; the lock ends with it.
    let statements = format!("SELECT pg_advisory_xact_lock({DDL_LOCK}); {tables}{}", hand_over(schema, &TABLES));
    session.run(&doing, &statements).await.map_err(|failure| {
        if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
            return failure.into_determinate();
        }
        let schema = identifier(schema);
        let remedy = if has_schema {
            format!("GRANT USAGE, CREATE ON SCHEMA {schema} TO {role};")
        } else {
            format!("CREATE SCHEMA {schema} AUTHORIZATION {role};")
        };
        SinkError::rejected(format!("{failure}. Run this as an administrator: {remedy}"))
    })
}

/// SQL that gives new tables to the owner of their schema, if the role inherits its privileges. The other members of
/// that role can then use them, so logins can rotate.
pub(super) fn hand_over(schema: &str, tables: &[&str]) -> String {
    let names: Vec<_> = tables.iter().map(|table| literal(table)).collect();
    let body = format!(
        "DECLARE own record; BEGIN \
         FOR own IN SELECT c.oid::regclass AS name, nspowner::regrole AS heir FROM pg_class c \
         JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = {} AND relname IN ({}) AND relowner <> nspowner \
         AND pg_get_userbyid(relowner) = current_user AND pg_has_role(nspowner, 'USAGE') \
         LOOP EXECUTE format('ALTER TABLE %s OWNER TO %s', own.name, own.heir); END LOOP; \
         EXCEPTION WHEN insufficient_privilege THEN NULL; END",
        literal(schema),
        names.join(", ")
    );
    format!("DO {}", literal(&body))
}

/// A control table: the privileges that the sink needs on it, and its original columns, sorted by name.
struct Own {
    table: &'static str,
    privileges: &'static [&'static str],
    columns: &'static str,
}

const OWN: [Own; 3] = [
    Own {
        table: "marker",
        privileges: &["SELECT", "INSERT", "UPDATE", "DELETE"],
        columns: "checkpoint numeric(20,0), client text, seen_at timestamp with time zone, sink text, txn_id uuid, \
                  written_at timestamp with time zone",
    },
    Own {
        table: "owner",
        privileges: &["SELECT", "INSERT", "UPDATE"],
        columns: "client text, epoch numeric(20,0), since timestamp with time zone, sink text",
    },
    Own {
        table: "staged",
        privileges: &["SELECT", "INSERT", "DELETE"],
        columns: "client text, id bigint, parts text, sink text, staged_at timestamp with time zone, txn_id uuid",
    },
];

const OWN_TABLE: &str = "SELECT c.relkind = 'r' AND EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND \
    indisprimary), c.relpersistence = 'p', row_security_active(c.oid), (SELECT string_agg(attname || ' ' || \
    format_type(atttypid, atttypmod), ', ' ORDER BY attname::text COLLATE \"C\") FROM pg_attribute WHERE attrelid = \
    c.oid AND attnum > 0 AND NOT attisdropped AND (attname::text = ANY($4::text[]) OR attnotnull AND NOT atthasdef AND \
    attidentity = '')), (SELECT string_agg(p, ', ') FROM unnest($3::text[]) p WHERE NOT has_table_privilege(c.oid, \
    p)), substring(obj_description(c.oid, 'pg_class') FROM '^ratified format ([0-9]+)') FROM pg_class c JOIN \
    pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = $2";

/// Checks that the control tables have the expected definitions, and that the role has the permissions it needs on
/// them. Otherwise a commit or an abort would fail only after the decision.
async fn check(session: &Session, settings: &Settings) -> Result<(), SinkError> {
    let doing = "check the control tables";
    let schema = identifier(&settings.schema);
    let query = "SELECT has_schema_privilege($1, 'USAGE'), quote_ident(current_user)";
    let row = session.query_one(doing, query, &[&settings.schema]).await.map_err(Failure::into_determinate)?;
    let may_use_schema: bool = value_at(&row, 0, doing)?;
    let role: String = value_at(&row, 1, doing)?;
    // The error names the first missing permission, and its remedy has all grants.
    let mut problem = None;
    let mut grants = Vec::new();
    if !may_use_schema {
        problem = Some(format!("the role may not use schema {schema}"));
        grants.push(format!("GRANT USAGE ON SCHEMA {schema} TO {role}"));
    }
    for Own { table, privileges, columns } in &OWN {
        let names: Vec<_> = columns.split(", ").filter_map(|column| column.split(' ').next()).collect();
        let row = session.query_one(doing, OWN_TABLE, &[&settings.schema, table, privileges, &names]).await;
        let row = row.map_err(Failure::into_determinate)?;
        let name = settings.own(table);
        if let Some(why) = defect(&row, &name, columns).map_err(|error| Failure::new(doing, error))? {
            return Err(SinkError::rejected(format!("control table {name} {why}")));
        }
        if let Some(lacks) = value_at::<Option<&str>>(&row, 4, doing)? {
            problem.get_or_insert_with(|| format!("control table {name} lacks a permission"));
            grants.push(format!("GRANT {lacks} ON {name} TO {role}"));
        }
    }
    let Some(problem) = problem else { return Ok(()) };
    Err(SinkError::rejected(format!("{problem}: {}", grants.join("; "))))
}

/// Why the table that a row of [`OWN_TABLE`] describes cannot be used. It should have these columns.
fn defect(row: &Row, name: &str, columns: &str) -> Result<Option<String>, tokio_postgres::Error> {
    let has_primary_key: bool = row.try_get(0)?;
    let is_logged: bool = row.try_get(1)?;
    let has_row_security: bool = row.try_get(2)?;
    let found = row.try_get::<_, Option<&str>>(3)?.unwrap_or_default();
    let format = row.try_get::<_, Option<&str>>(5)?.unwrap_or("1");
    Ok(Some(if format != "1" {
        format!("has format {format}, but this release supports only format 1; upgrade this job")
    } else if found != columns {
        format!(
            "has an unexpected definition: it has {found}, not {columns}, or no primary key; configure another schema \
             for the sink"
        )
    } else if !has_primary_key {
        "is not a table with a primary key; if a restore is running, start the job once it has finished".to_owned()
    } else if !is_logged {
        format!("is unlogged: a server crash would lose the proof of commits: ALTER TABLE {name} SET LOGGED")
    } else if has_row_security {
        format!("has row security for this role: ALTER TABLE {name} DISABLE ROW LEVEL SECURITY")
    } else {
        return Ok(None);
    }))
}
