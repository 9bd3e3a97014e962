//! The public sink and its options.

use std::{any::Any, fmt, marker::PhantomData, sync::Arc, time::Duration};

use arrow_array::RecordBatch;
use arrow_schema::{DataType, SchemaRef};
use async_trait::async_trait;
use parquet::basic::Compression;
use ratified_object_store::arrow::schema_with;
use ratified_runtime::{
    CheckpointHint, RecordSize, SinkError, TwoPhaseSink,
    author::{Capabilities, Claims, UnknownFields},
    spi::{CapabilitiesExt as _, SinkRecordHooks},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    LakeCommitter, LakeHandle, LakeWriter, claims::LakeClaims, convert::Converter, format::TableFormat,
    partitions::memory_size, state::LakeState, target::Target,
};

/// Uncompressed, which typically fills a few files.
const CHECKPOINT_BYTES: u64 = 1 << 30;

/// An exactly-once append sink for records `R` and a table in format `F`.
///
/// Use it through the aliases `DeltaSink` and `IcebergSink`. Options are validated when the sink is opened.
///
/// It works in jobs, under engines and in a `Composite`. Other programs may write to the same table.
///
/// # Types
///
/// | Rust or Arrow type | Delta Lake | Iceberg |
/// |---|---|---|
/// | `i8` | `byte` | `int` |
/// | `i16`, `u8` | `short` | `int` |
/// | `i32`, `u16` | `integer` | `int` |
/// | `i64`, `u32`, `u64` up to `i64::MAX` | `long` | `long` |
/// | `bool`, `f32`, `f64` | `boolean`, `float`, `double` | The same |
/// | `String`, `char`, enum without data | `string` | `string` |
/// | Struct or tuple, `Vec`, map | `struct`, `array`, `map` | `struct`, `list`, `map` |
/// | `Date32`, `Date64` | `date` | `date` |
/// | `Decimal128` | `decimal` | `decimal` |
/// | `Time32`, `Time64` | None | `time` |
/// | `Timestamp` with a zone | `timestamp` | `timestamptz` |
/// | `Timestamp` without a zone | `timestamp_ntz` | `timestamp` |
/// | `Binary` | `binary` | `binary` |
/// | `FixedSizeBinary` | `binary` | `fixed`, or `uuid` with the extension type `arrow.uuid` |
///
/// A new column for a `Vec<u8>` is a list unless [`column_type`](Self::column_type) declares it as `Binary`. An
/// existing column keeps its type, and a `Vec<u8>` fills either.
///
/// A struct or batch with a wrong type, or without a required column, stops the job. So does an omitted column whose
/// default the sink cannot evaluate, such as `current_timestamp()`.
///
/// A row group with a NaN has no minimum or maximum for that column in its Parquet footer, because engines order NaN
/// differently.
///
/// # Table changes
///
/// The job continues in these cases:
///
/// - A nullable column is added. Pending rows commit without it, and records may supply it at once.
/// - A column is renamed and another takes its name. The open checkpoint fails, and its rows are written again under
///   the new names. This takes a restart if the job cannot replay them. Prepared rows stay in the renamed column.
/// - A rollback, `RESTORE`, `DELETE` or an overwrite removes rows. They are not written again.
/// - A cleaner removes `_ratified` while no commit is pending. The table records the job's last commit. An Iceberg
///   table also refers to the state of a job that keeps it in the destination.
/// - The program names another table. The job reports the earlier table and position.
///
/// The job stops in these cases:
///
/// - A required column is added, or a type becomes incompatible. Decided files are kept; undo the change to commit
///   them.
/// - The table, its log or its catalog is restored from an older backup. `seek --to destination` writes the lost rows
///   again, and `accept` continues without them.
/// - The table is dropped or recreated. The job does not create it again until `seek --to start` reloads it.
/// - A staged file is missing. The error names it.
/// - The job is a second copy with another state directory. The error names the first copy.
///
/// After a restore, an engine continues without the lost rows through `accept_loss_through`. Half messages have no
/// claims. To continue them, delete the client's `receipts/` directory in the staging directory, and restart. If the
/// sink then reports a missing commit, create the empty file `receipts/<txn>.json` for it.
///
/// # Readers
///
/// | Reader | Tested versions | Limit |
/// |---|---|---|
/// | `deltalake` | 1.2.1, 1.7.0 | |
/// | `PyIceberg` | 0.10.0, 0.12.0 | Reads a null list of structs as an empty list |
/// | Polars | 1.36.1, 2.2.0 | 1.36 cannot read Iceberg's `uuid` type from any writer |
/// | pyarrow | 22.0.0, 27.0.0 | |
/// | `DuckDB`, on Parquet files | 1.4.2, 2.0.1 | |
/// | Spark, also for maintenance | 4.1 | |
#[must_use]
pub struct LakeSink<F, R> {
    target: Target,
    convert: Converter<R>,
    /// Each writer holds a clone, so the reference count tells how many share the memory limit.
    writers: Arc<()>,
    format: PhantomData<F>,
}

impl<F: TableFormat, R: Serialize> LakeSink<F, R> {
    /// Writes structs or maps, matching fields to columns by name. An absent column gets its default, or null.
    pub fn records(table: impl Into<F>) -> Self {
        Self::new(table.into(), Converter::of_records())
    }
}

impl<F: TableFormat> LakeSink<F, RecordBatch> {
    /// Writes Arrow batches, matching columns by name and converting similar types if no value changes. Times are cut
    /// to microseconds. One invalid row rejects its whole batch, unless the source can
    /// [split it](ratified_runtime::job::Source::split_records) as the file sources do.
    pub fn batches(table: impl Into<F>) -> Self {
        Self::new(table.into(), Converter::of_batches())
    }
}

impl<F: TableFormat, R> LakeSink<F, R> {
    fn new(table: F, convert: Converter<R>) -> Self {
        Self { target: Target::new(Arc::new(table)), convert, writers: Arc::default(), format: PhantomData }
    }

    /// Creates the table from the fields of `R` if it does not exist, including dates, times and decimals. See
    /// [`schema_of`](ratified_object_store::arrow::schema_of).
    pub fn create_table(mut self) -> Self
    where
        R: DeserializeOwned,
    {
        self.target.settings.derive = Some(schema_with::<R>);
        self.target.settings.derive_schema();
        self
    }

    /// Declares the type of one field of serde records. A nested field is named as in `address.zip`.
    ///
    /// [`create_table`](Self::create_table) gives the column this type. In an existing table, it states the unit of an
    /// integer time, or with `FixedSizeBinary(16)` that text is a UUID.
    pub fn column_type(mut self, name: impl Into<String>, data_type: DataType) -> Self {
        self.target.settings.column_types.push((name.into(), data_type));
        self.target.settings.derive_schema();
        self
    }

    /// Creates the table with this schema if it does not exist.
    ///
    /// Tables store microseconds. The times in serde records are read in this schema's units and converted, even if the
    /// table exists.
    pub fn create_table_with(mut self, schema: SchemaRef) -> Self {
        self.target.settings.create = Some(Ok(schema));
        self.target.settings.derive = None;
        self
    }

    /// The policy for a field that has no column. Default: [`UnknownFields::Stop`].
    ///
    /// Under [`UnknownFields::Add`], a new column gets the type from [`column_type`](Self::column_type), else from the
    /// schema for creating the table, else from the field's first values.
    ///
    /// - Those first values are the accepted records of one batch, which may be a single record. An Arrow column keeps
    ///   its own type.
    /// - An array or object that is empty or holds only nulls reveals no type. Its record is a dead letter until the
    ///   column exists or is declared.
    /// - A record or batch is rejected if it would add more than 500 undeclared columns, counting nested ones, or a
    ///   name of more than 255 characters. A rejected record adds no column.
    /// - The job stops if a name differs from a column's only in case.
    /// - The job stops if the table would exceed 1,000 columns, counting nested ones, or 16 levels of nesting.
    /// - In Delta Lake, the sink cannot add a `timestamp_ntz` column to a table without that feature.
    /// - In Delta Lake without column mapping, the sink cannot alter a table whose column names contain a space or one
    ///   of `,;{}()=`.
    pub fn unknown_fields(mut self, policy: UnknownFields) -> Self {
        self.target.settings.unknown_fields = policy;
        self
    }

    /// Partitions a new table by these columns or, in Iceberg, transforms. An existing table keeps its partitioning.
    ///
    /// Iceberg takes `c`, `year(c)`, `month(c)`, `day(c)`, `hour(c)`, `bucket(n, c)` and `truncate(n, c)`. A value that
    /// is out of range for its transform makes its record a dead letter.
    pub fn partition_by(mut self, fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.target.settings.partition_by = fields.into_iter().map(Into::into).collect();
        self
    }

    /// Distinguishes sinks of one job that write to the same table. It must never change. Default: `default`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.target.settings.name = name.into();
        self
    }

    /// Rejects any table with another id, such as one that was dropped and recreated.
    pub fn table_id(mut self, id: impl Into<String>) -> Self {
        self.target.settings.table_id = Some(id.into());
        self
    }

    /// Keeps staged files and receipts outside the table: under a key prefix in its bucket, or an absolute directory on
    /// its file system. It must never change. Default: `_ratified` inside the table.
    pub fn staging_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.target.settings.staging_prefix = Some(prefix.into());
        self
    }

    /// Keeps staged files and receipts in another store: an `s3://bucket/prefix` URL, or a directory that every copy of
    /// the job shares. It must never change.
    ///
    /// Use it if a hosted cleaner removes unreferenced files from the table, and the table's credentials reach nothing
    /// else. The location uses the `AWS_*` variables and [`staging_option`](Self::staging_option), never the catalog's
    /// credentials. Each commit downloads its files from there and uploads them to the table.
    ///
    /// Files are copied two at a time, in memory beyond `memory_bytes`. A directory must be as durable as the job's
    /// state.
    pub fn staging_location(mut self, location: impl Into<String>) -> Self {
        self.target.settings.staging_location = Some(location.into());
        self.target.settings.staging_storage = Arc::default();
        self
    }

    /// Overrides an S3 setting of [`staging_location`](Self::staging_location), such as `aws_endpoint` or
    /// `aws_access_key_id`.
    pub fn staging_option(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.target.settings.staging_options.push((key.into(), value.into()));
        self.target.settings.staging_storage = Arc::default();
        self
    }

    /// The size at which a file is closed, up to 2 GiB. Files are built in memory, so they are also limited to half of
    /// [`memory_bytes`](Self::memory_bytes). Default: the table's target file size, or 128 MiB.
    pub fn file_bytes(mut self, bytes: u64) -> Self {
        self.target.settings.file_bytes = Some(bytes);
        self
    }

    /// The memory for rows and open files across all partitions. The sink's writers share it, but each may use 4 MiB.
    /// One partition per 32 MiB stays in memory; the rows of others wait in a temporary file. Default: 96 MiB.
    ///
    /// A job commits early after 1 GiB of uncompressed rows. It also does so after 2,000 to 20,000 files, depending on
    /// this setting, and when the partition values fill an eighth of it. A transaction may span 100,000 partitions.
    ///
    /// This does not count the batch that is being converted, or the metadata of the table and of each committed file.
    /// The file that is being encoded also needs about 100 KiB per column, and up to 600 KiB with Zstandard.
    pub fn memory_bytes(mut self, bytes: usize) -> Self {
        self.target.settings.memory_bytes = bytes;
        self
    }

    /// The Parquet compression. Default: Snappy in Delta Lake, and the table's codec in Iceberg.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.target.settings.compression = Some(compression);
        self
    }

    /// The checkpoint interval of a `Job::named` job that sets none. Default: 30 seconds.
    ///
    /// With another driver, configure an interval of 10 to 60 s there.
    pub fn commit_interval(mut self, interval: Duration) -> Self {
        self.target.settings.commit_interval = interval;
        self
    }

    /// Keeps each client's newest `count` receipts, and all that are younger than `age`. A commit that is repeated
    /// after its receipt is deleted is rejected. Default: 10,000 and seven days.
    pub fn keep_receipts(mut self, count: usize, age: Duration) -> Self {
        self.target.settings.keep_receipts = count;
        self.target.settings.keep_receipts_for = age;
        self
    }

    ratified_runtime::if_drill! {
        /// Calls `hook` after each step of a commit.
        pub fn on_step(mut self, hook: impl Fn(crate::hooks::Step) + Send + Sync + 'static) -> Self {
            self.target.settings.hooks.on_step = Some(Arc::new(hook));
            self
        }

        /// Lets `hook` delay or drop each append request, or replace its response.
        pub fn on_request(
            mut self,
            hook: impl Fn(crate::hooks::Request) -> crate::hooks::Request + Send + Sync + 'static,
        ) -> Self {
            self.target.settings.hooks.on_request = Some(Arc::new(hook));
            self
        }
    }
}

impl<F, R> fmt::Debug for LakeSink<F, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { format, settings, .. } = &self.target;
        f.debug_struct("LakeSink").field("table", &format.place()).field("name", &settings.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl<F: TableFormat, R: Send + 'static> TwoPhaseSink for LakeSink<F, R> {
    type Record = R;
    type Handle = LakeHandle;
    type Writer = LakeWriter<R>;
    type Committer = LakeCommitter;

    fn capabilities(&self) -> Capabilities {
        let hint = CheckpointHint::default().bytes(CHECKPOINT_BYTES).interval(self.target.settings.commit_interval);
        let table = self.target.format.place().to_string();
        let target = self.target.clone();
        let checked = Arc::new(self.target.clone());
        let check = move |client| {
            let target = checked.clone();
            async move { Claims::new(target.place(), LakeClaims::new(target, client)).probe().await }
        };
        let typed = self.target.clone();
        let convert = self.convert;
        let check_type = move |_, sample: Vec<R>| {
            let target = typed.clone();
            async move {
                let Some(table) = target.find().await?.filter(|_| !sample.is_empty()) else { return Ok(()) };
                convert.check_type(&table.layout()?.schema(), &target.settings, &sample)
            }
        };
        let capabilities = Capabilities::default()
            .record_check(check_type)
            .place(self.target.place())
            .destination(table)
            .checkpoint_hint(hint)
            .record_content(self.convert.content)
            .state_store(move || LakeState(target.clone()))
            .start_check(check);
        self.target.local_dirs().into_iter().fold(capabilities, Capabilities::local_dir)
    }

    async fn writer(&self) -> Result<LakeWriter<R>, SinkError> {
        self.target.prepare().await?;
        let table = self.target.load().await?;
        LakeWriter::new(self.target.clone(), table, self.convert, self.writers.clone())
    }

    async fn committer(&self) -> Result<LakeCommitter, SinkError> {
        self.target.check().await?;
        Ok(LakeCommitter::new(self.target.clone()))
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<F: TableFormat, R: Send + 'static> SinkRecordHooks<R> for LakeSink<F, R> {
    fn record_size(&self, record: &R) -> Option<RecordSize> {
        let batch: &RecordBatch = (record as &dyn Any).downcast_ref()?;
        Some(RecordSize::new(batch.num_rows() as u64, memory_size(batch)))
    }
}
