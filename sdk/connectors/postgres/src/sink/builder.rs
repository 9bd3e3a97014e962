//! The builder of the PostgreSQL sink, and the limits of its settings.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

#[cfg(feature = "arrow")]
use ratified_object_store::arrow::array::RecordBatch;
use ratified_runtime::{Cause, author::UnknownFields, job::IntoSink, spi::SinkContext};
use serde::Serialize;

use super::{
    PostgresSink,
    config::{PostgresStep, Settings},
    encode::Mapping,
    handle::Staging,
    names::SinkId,
    row::PgRecord,
    table::Table,
};
use crate::database::{Database, PostgresError, checked_name, require};

const MAX_BUFFER_BYTES: usize = 64 * 1024 * 1024;

/// The maximum row size limit: 64 MiB.
pub const MAX_ROW_BYTES: usize = 64 * 1024 * 1024;

/// The maximum number of tables per sink.
pub const MAX_TABLES: usize = 64;

const MAX_KEEP_MARKERS_FOR: Duration = Duration::from_secs(100 * 366 * 24 * 60 * 60);

/// Sets up a [`PostgresSink`]; created by [`PostgresSink::table`] or [`PostgresSink::builder`].
pub struct PostgresSinkBuilder<R> {
    settings: Settings,
    name: Option<String>,
    mapping: Mapping<R>,
}

impl<R> fmt::Debug for PostgresSinkBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresSinkBuilder").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

impl<R: PgRecord> PostgresSink<R> {
    /// A sink of these tables of a database.
    pub fn builder(database: Database, tables: impl IntoIterator<Item = Table>) -> PostgresSinkBuilder<R> {
        let settings = Settings::new(database, tables.into_iter().collect());
        PostgresSinkBuilder { settings, name: None, mapping: Mapping::by_position() }
    }
}

impl<R: Serialize> PostgresSink<R> {
    /// A sink that writes each field of a struct or map to the column of the same name. Other columns get their
    /// defaults. `name` is `table` or `schema.table`, case-sensitive and without quotes.
    ///
    /// A field of a type that its column cannot hold stops the job. So does a field without a column, unless
    /// [`unknown_fields`](PostgresSinkBuilder::unknown_fields) is set.
    ///
    /// For an `Option`, the sink learns the type at the first `Some`. Whether a string, a `serde_json::Value` or an
    /// omitted field fits can vary by record, so those follow the rule of
    /// [`trust_column_types`](PostgresSinkBuilder::trust_column_types).
    ///
    /// # Omitted fields
    /// A column whose field is omitted by `skip_serializing_if` gets its default. Each combination of omitted fields
    /// may need its own statement, and the sink allows 256 combinations. Alternating between combinations is slow if
    /// the table has keys, triggers or sequences, because the order of rows then matters.
    ///
    /// # JSON columns
    /// * A `String` must hold JSON text. A `Box<str>` or `Arc<str>` that holds JSON is that text too.
    /// * A `serde_json::Value` is stored as it is.
    /// * If the record is a `serde_json::Value` or a map of them, null is NULL, as in `jsonb_populate_record`. A JSON
    ///   column that is NOT NULL gets the document `null` instead.
    /// * To store both NULL and the document `null` in one column, use an `Option<Value>` field.
    pub fn table(database: &Database, name: &str) -> PostgresSinkBuilder<R> {
        PostgresSinkBuilder::of_table(database, name, Mapping::by_name())
    }

    /// Like [`table`](Self::table), for several tables in one transaction. `route` returns the name of a record's
    /// table, as it is given in `tables`. A record with another name is rejected.
    ///
    /// A table is a name, or for example `Table::from("orders").upsert(["id"])`. Use an untagged enum for records of
    /// different types.
    ///
    /// To append to every table, pass only the names: `["orders", "refunds"]`. Each [`Table`] has its own `upsert`,
    /// `insert_or_ignore` and `version_column`.
    ///
    /// Unrelated tables can also be members of a `Composite`, each with its own [`name`](PostgresSinkBuilder::name).
    /// Only the first member commits directly, so one routed sink is usually simpler.
    pub fn routed(
        database: &Database,
        tables: impl IntoIterator<Item = impl Into<Table>>,
        route: impl Fn(&R) -> &str + Send + Sync + 'static,
    ) -> PostgresSinkBuilder<R> {
        let settings = Settings::new(database.clone(), tables.into_iter().map(Into::into).collect());
        PostgresSinkBuilder { settings, name: None, mapping: Mapping::routed(Box::new(route)) }
    }
}

#[cfg(feature = "arrow")]
impl PostgresSink<RecordBatch> {
    /// Like [`table`](Self::table), for the rows of Arrow batches. One invalid row rejects its whole batch, unless the
    /// source can [split it](ratified_runtime::job::Source::split_records) as the file sources do.
    ///
    /// It has the options of `table`, except `delete_when`.
    pub fn batches(database: &Database, name: &str) -> PostgresSinkBuilder<RecordBatch> {
        PostgresSinkBuilder::of_table(database, name, Mapping::of_batches())
    }
}

impl<R: Send + 'static> IntoSink for PostgresSinkBuilder<R> {
    type Sink = PostgresSink<R>;

    fn into_sink(mut self, context: &SinkContext) -> Result<PostgresSink<R>, Cause> {
        self.settings.guards_tables = !context.is_dead_letters;
        self.settings.job = Some(context.job.clone());
        let builder = if context.is_dead_letters && self.name.is_none() { self.name("dead-letters") } else { self };
        builder.build().map_err(Cause::new)
    }
}

impl<R> PostgresSinkBuilder<R> {
    fn of_table(database: &Database, name: &str, mapping: Mapping<R>) -> Self {
        Self { settings: Settings::new(database.clone(), vec![name.into()]), name: None, mapping }
    }

    /// Inserts each record, or updates the row with the same key. Columns that the record does not fill keep their
    /// values. The key needs a unique index and NOT NULL columns. Applies to all of the sink's tables.
    ///
    /// Keyed writes need a job, which commits directly or uses [`Staging::Prepared`]. Engines and half messages may
    /// commit out of order.
    ///
    /// Each checkpoint waits for the previous commit, also in a `Composite`. The sink merges records with the same key,
    /// unless the table has triggers, foreign keys or other unique indexes.
    ///
    /// # Debezium's placeholder
    /// A column whose value is `__debezium_unavailable_value` keeps its stored value. That includes the forms that
    /// Debezium gives it in JSON, `bytea`, `hstore` and array columns. If the row does not exist, the record is
    /// rejected.
    ///
    /// # Startup checks
    /// The sink rejects these at startup, and names the object and the remedy:
    ///
    /// | Subject | Rejected |
    /// |---|---|
    /// | Unique index on the key | Missing, partial, invalid, deferrable, on an expression, or with different equality |
    /// | Key column | Nullable or generated |
    /// | Updated column | `GENERATED ALWAYS AS IDENTITY`. For a struct, this is found at the first record |
    /// | Table | Rules, row security, inheritance children, a publication without replica identity |
    /// | PL/pgSQL BEFORE trigger | Assigns a key column, or returns NULL without `allow_skipped_rows(true)` |
    /// | Role | Lacks SELECT, INSERT, or the UPDATE or DELETE privilege in use |
    ///
    /// The trigger check reads the function's text, so it misses other languages and indirect assignments. On a table
    /// with a BEFORE row trigger, the sink therefore also counts the rows that each statement changes. A skipped
    /// insert, update or delete is treated like a [skipped append](Self::allow_skipped_rows). An update that
    /// `suppress_redundant_updates_trigger` skips is not an error, because the row already has those values.
    ///
    /// # Locks
    /// Writers of the same keys can deadlock once. For the next ten minutes, the writer that PostgreSQL aborted takes
    /// an advisory lock on the table for each checkpoint. Writers that meet that lock commit after half a second.
    ///
    /// If another transaction locks a row, the sink waits for half of `Database::timeout`. Its error then names the
    /// blocking transactions.
    #[must_use]
    pub fn upsert(mut self, key: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let key: Vec<String> = key.into_iter().map(Into::into).collect();
        self.settings.tables = self.settings.tables.into_iter().map(|table| table.upsert(&key)).collect();
        self
    }

    /// Like [`upsert`](Self::upsert), but leaves an existing row unchanged.
    #[must_use]
    pub fn insert_or_ignore(mut self, key: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let key: Vec<String> = key.into_iter().map(Into::into).collect();
        self.settings.tables = self.settings.tables.into_iter().map(|table| table.insert_or_ignore(&key)).collect();
        self
    }

    /// Applies an [upsert](Self::upsert) or a delete only if its value in this NOT NULL column is at least the row's.
    /// Records of one key may then arrive in any order. Applies to all of the sink's tables.
    ///
    /// The version of a delete is [remembered](Self::remember_deletes), so an older record does not insert the row
    /// again.
    #[must_use]
    pub fn version_column(mut self, column: &str) -> Self {
        self.settings.tables = self.settings.tables.into_iter().map(|table| table.version_column(column)).collect();
        self
    }

    /// Makes matching records delete the row with their [key](Self::upsert), if there is one. Values other than the key
    /// and the [version](Self::version_column) are ignored, although a [`PgRecord`] must still fill every column.
    #[must_use]
    pub fn delete_when(mut self, is_delete: impl Fn(&R) -> bool + Send + Sync + 'static) -> Self {
        self.mapping.is_delete = Some(Arc::new(is_delete));
        self.settings.has_deletes = true;
        self
    }

    /// Whether an upsert is dropped if its key was deleted with a higher [version](Self::version_column). Pass `false`
    /// if a key's versions start again after a delete, as an ORM's row counter does. The sink then needs no table of
    /// deleted keys.
    ///
    /// The job records the choice in the control schema, and `status` shows it. Without this call, a job continues as
    /// it last ran. That is `false` for a job of 0.3.0 or earlier. A new job must make this call if its version is a
    /// number, and otherwise remembers deletes.
    ///
    /// The sink logs dropped upserts at most once a minute, and counts them in
    /// `ratified_postgres_dropped_upserts_total`. A checkpoint that is written again counts again.
    #[must_use]
    pub fn remember_deletes(mut self, remembers: bool) -> Self {
        self.settings.remembers_deletes = Some(remembers);
        self
    }

    /// How long deletes are [remembered](Self::remember_deletes), up to a hundred years. An older record that arrives
    /// later than this inserts the row again. Default: 30 days. This call turns `remember_deletes` on, unless that is
    /// set.
    ///
    /// The keys and versions are in a table `deleted_<hash>` in the control schema, whose comment names the target. All
    /// writers of the target share it. To reload a target with versions that start again, truncate that table too.
    ///
    /// The sink creates the table. If the role may not, the error has the SQL to run. A sink without deletes also runs
    /// without that permission, and uses the table once another writer has created it.
    ///
    /// At its start, the first writer with deletes waits for the open checkpoints of the other writers.
    #[must_use]
    pub fn keep_deleted_for(mut self, retention: Duration) -> Self {
        self.settings.remembers_deletes.get_or_insert(true);
        self.settings.keep_deleted_for = retention.min(MAX_KEEP_MARKERS_FOR);
        self
    }

    /// Lets BEFORE triggers filter or redirect rows by returning NULL. Default: `false`.
    ///
    /// Without it, a skipped row stops the job if the trigger can write to a table, because it may have routed the row.
    /// Any other skipped row is treated like a plain `RAISE`, which [`PostgresSink`] describes.
    #[must_use]
    pub fn allow_skipped_rows(mut self, allows: bool) -> Self {
        self.settings.allows_skipped_rows = allows;
        self
    }

    /// Blames a rejected value on its record even if the column has never accepted one. By default that stops the job,
    /// because the column probably has the wrong type.
    ///
    /// Without this option, the record is blamed only if one of these holds:
    ///
    /// * The column accepted a value in this checkpoint.
    /// * The column already holds a value, and the job has committed since the column was last altered.
    ///
    /// Otherwise `PostgresSink::table` stops at the first such row, and `PostgresSink::builder` at the second. The rule
    /// covers values that a column cannot parse. With `table`, it also covers NULL in a NOT NULL column.
    #[must_use]
    pub fn trust_column_types(mut self, trusts: bool) -> Self {
        self.settings.trusts_column_types = trusts;
        self
    }

    /// Lets the server change the fields of serde records as it does in SQL: `numeric(10,2)` rounds, `date` drops a
    /// time, and `timestamp` ignores an offset. By default such a record is rejected.
    #[must_use]
    pub fn coerce_values(mut self, coerces: bool) -> Self {
        self.settings.coerces_values = coerces;
        self
    }

    /// The policy for a field of a serde record that has no column. Default: [`UnknownFields::Stop`].
    ///
    /// [`UnknownFields::Add`] needs the role to own the table. A checkpoint that finds new fields adds their columns
    /// and fails with a temporary error, after which `Job::named` writes it again.
    ///
    /// A record with more than 500 new fields is rejected, and adds none.
    ///
    /// Other drivers need a restart. A new column's type comes from all records of that checkpoint. `ALTER TABLE` waits
    /// up to `Database::timeout` for other transactions on the table, and new queries wait behind it.
    #[must_use]
    pub fn unknown_fields(mut self, policy: UnknownFields) -> Self {
        self.settings.unknown_fields = policy;
        self
    }

    /// Stages rows by this method, and never commits directly. Pending transactions of other methods are still
    /// finished.
    ///
    /// By default, `Job::named` commits directly. Other users of the sink get [`Staging::Prepared`], or the slower
    /// [`Staging::Ledger`] if the server or a pooler does not support prepared transactions.
    #[must_use]
    pub fn staging(mut self, staging: Staging) -> Self {
        self.settings.staging = staging;
        self.settings.has_chosen_staging = true;
        self
    }

    /// Distinguishes sinks that share clients and a database, and must not change: 1 to 24 characters of `A-Z a-z 0-9 _
    /// -`. Default: `main`, or `dead-letters` for a job's dead-letter sink.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    /// The schema of the control tables, which must not change. It is created if missing. Default:
    /// [`DEFAULT_SCHEMA`](crate::DEFAULT_SCHEMA).
    #[must_use]
    pub fn schema(mut self, schema: &str) -> Self {
        schema.clone_into(&mut self.settings.schema);
        self
    }

    /// How many bytes a row may have as COPY sends it, 1..=[`MAX_ROW_BYTES`]. A longer one is rejected.
    #[must_use]
    pub fn max_row_bytes(mut self, bytes: usize) -> Self {
        self.settings.max_row_bytes = bytes;
        self
    }

    /// A commit marker is pruned once it has `newest` successors **and** was seen committed `at_least` ago. Defaults:
    /// [`DEFAULT_KEEP_MARKERS`](crate::DEFAULT_KEEP_MARKERS) and
    /// [`DEFAULT_KEEP_MARKERS_FOR`](crate::DEFAULT_KEEP_MARKERS_FOR). Half messages keep at least 2,000. A job that
    /// commits directly needs only its last marker, and by default ignores the age.
    ///
    /// Keep markers at least as long as the coordinator keeps outcomes: a repeated commit without its marker is
    /// reported as lost.
    ///
    /// The sink records how far it has pruned, so it never mistakes a pruned marker for an abort.
    #[must_use]
    pub fn keep_markers(mut self, newest: u32, at_least: Duration) -> Self {
        self.settings.keep_markers = newest;
        self.settings.keep_markers_for = Some(at_least);
        self
    }

    /// A test hook, called at each [`PostgresStep`].
    #[must_use]
    pub fn on_step(mut self, watch: impl Fn(PostgresStep) + Send + Sync + 'static) -> Self {
        self.settings.watch = Some(Arc::new(watch));
        self
    }

    /// Builds the sink without connecting.
    ///
    /// # Errors
    /// A setting is invalid; the error names it.
    pub fn build(mut self) -> Result<PostgresSink<R>, PostgresError> {
        let settings = &mut self.settings;
        settings.sink = self.name.as_deref().map_or(Ok(SinkId::main()), SinkId::parse)?;
        settings.tables.iter().try_for_each(Table::check)?;
        checked_name("schema", &settings.schema)?;
        let tables = &settings.tables;
        let is_by_name = self.mapping.is_by_name();
        let table_kinds = "a Table::from for serde records, and a Table::new for a PgRecord";
        require(tables.iter().all(|table| table.columns.is_empty() == is_by_name), "each table", table_kinds)?;
        let names: BTreeSet<_> = tables.iter().map(Table::unquoted).collect();
        require(!is_by_name || names.len() == tables.len(), "each table", "listed once")?;
        require((1..=MAX_TABLES).contains(&tables.len()), "the number of tables", "1..=64")?;
        require((1..=MAX_BUFFER_BYTES).contains(&settings.buffer_bytes), "buffer_bytes", "1..=67108864")?;
        require((1..=MAX_ROW_BYTES).contains(&settings.max_row_bytes), "max_row_bytes", "1..=67108864")?;
        require(settings.keep_markers > 0, "the number of kept markers", "at least 1")?;
        let kept_for = settings.keep_markers_for.unwrap_or_default();
        require(kept_for <= MAX_KEEP_MARKERS_FOR, "the time that markers are kept", "at most a hundred years")?;
        if settings.is_keyed() {
            let stagings = "Staging::Prepared, or unset for a direct commit";
            require(settings.staging == Staging::Prepared, "the staging of keyed writes", stagings)?;
        }
        if self.mapping.is_delete.is_some() {
            require(settings.is_keyed(), "delete_when", "combined with upsert or insert_or_ignore")?;
            require(self.mapping.batches.is_none(), "delete_when", "used with rows, not batches")?;
        }
        Ok(PostgresSink { settings: Arc::new(self.settings), mapping: Arc::new(self.mapping) })
    }
}

/// The options of a [`PostgresSinkBuilder`] that only tests need.
pub trait PostgresTuning: Sized {
    /// How many bytes of rows a writer holds in memory before it sends them, 1 byte to 64 MiB; it may exceed them
    /// by one row.
    #[must_use]
    fn buffer_bytes(self, bytes: usize) -> Self;
}

impl<R> PostgresTuning for PostgresSinkBuilder<R> {
    fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.settings.buffer_bytes = bytes;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratified_runtime::TwoPhaseSink as _;

    use crate::CopyRow;

    struct Nothing;
    impl PgRecord for Nothing {
        fn fill(&self, _: &mut CopyRow<'_>) -> Result<(), Cause> {
            Ok(())
        }
    }

    fn builder(tables: usize) -> PostgresSinkBuilder<Nothing> {
        let database = Database::new("host=nowhere").unwrap();
        PostgresSink::builder(database, (0..tables).map(|n| Table::new(format!("t{n}"), ["c"]).unwrap()))
    }

    fn build_error(builder: PostgresSinkBuilder<Nothing>) -> Option<String> {
        builder.build().err().map(|error| error.to_string())
    }

    #[test]
    fn settings_are_accepted_up_to_their_bounds() {
        for (value, taken) in [(0, false), (1, true), (67_108_864, true), (67_108_865, false)] {
            for (key, built) in
                [("buffer_bytes", builder(1).buffer_bytes(value)), ("max_row_bytes", builder(1).max_row_bytes(value))]
            {
                let expected = (!taken).then(|| format!("{key} must be 1..=67108864"));
                assert_eq!(build_error(built), expected, "{value}");
            }
        }
        for (tables, taken) in [(0, false), (1, true), (64, true), (65, false)] {
            assert_eq!(build_error(builder(tables)).is_none(), taken, "{tables} tables");
        }
        let day = Duration::from_secs(86_400);
        assert_eq!(build_error(builder(1).keep_markers(1, Duration::ZERO)), None);
        assert_eq!(
            build_error(builder(1).keep_markers(0, day)).unwrap(),
            "the number of kept markers must be at least 1"
        );
        assert!(build_error(builder(1).keep_markers(1, day * 40_000)).unwrap().contains("hundred years"));
        assert!(build_error(builder(1).name("a:b")).unwrap().starts_with("the name of a sink must be"));
        assert!(build_error(builder(1).schema("")).unwrap().starts_with("schema \"\" must be"));
    }

    #[test]
    fn sinks_of_one_name_in_one_database_are_in_one_place() {
        let place = |url: &str, name: &str| {
            let table = Table::new("t", ["a"]).unwrap();
            PostgresSink::<Nothing>::builder(Database::new(url).unwrap(), [table])
                .name(name)
                .build()
                .unwrap()
                .capabilities()
                .places
        };
        let url = "postgresql://u@h:5432/d";
        let same = "host=h port=5432 user=other dbname=d";
        assert_eq!(place(url, "main"), place(same, "main"));
        assert_ne!(place(url, "main"), place(url, "sums"));
        assert_ne!(place(url, "main"), place("postgresql://u@h:5432/e", "main"));
    }
}
