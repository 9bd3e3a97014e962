//! Directories of Parquet files, as other programs write them.

use std::sync::Arc;

use ratified::{
    job::{Command as JobCommand, CommandOptions, OnRewrite, Read, Source as _, decode_position},
    object_store::arrow::{
        array::{ArrayRef, Int64Array, RecordBatch, cast::AsArray as _, types::Int64Type},
        parquet::{arrow::ArrowWriter, file::properties::WriterProperties},
    },
    prelude::*,
};

use super::*;

const IMPORTS: &str = "import duckdb, os, polars as pl, pyarrow as pa, pyarrow.parquet as pq\n";

fn generate(script: &str) -> TempDir {
    let dir = tempdir().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    python(&dir, &format!("{IMPORTS}{script}"));
    dir
}

/// A file with the column `id`, in row groups of 100.
pub(crate) fn encode(ids: impl IntoIterator<Item = i64>) -> Vec<u8> {
    let batch = RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from_iter_values(ids)) as ArrayRef)]).unwrap();
    let properties = WriterProperties::builder().set_max_row_group_row_count(Some(100)).build();
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).unwrap();
    writer.write(&batch).unwrap();
    writer.into_inner().unwrap()
}

fn put(dir: &TempDir, name: &str, content: impl AsRef<[u8]>) {
    let path = dir.path().join("in").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn source(dir: &TempDir) -> ParquetSource {
    ParquetSource::new(dir.path().join("in"))
}

pub(crate) fn job(dir: &Path, source: ParquetSource) -> ratified::job::JobBuilder<ParquetSource, FileSink<i64>> {
    let ids = |batch: RecordBatch| batch.column(0).as_primitive::<Int64Type>().values().to_vec();
    let job = Job::named("ids").source(source).flat_map(ids).sink(FileSink::json(dir.join("out")));
    job.dead_letters(FileSink::json(dir.join("rejects"))).checkpoint_records(150).state_dir(dir.join("state"))
}

/// All ids that have been loaded, or the job's error.
async fn load(dir: &TempDir, source: ParquetSource) -> Result<Vec<i64>, String> {
    job(dir.path(), source).run().await.map_err(|error| error.to_string())?;
    let mut ids: Vec<_> = output(dir).lines().map(|line| line.parse().unwrap()).collect();
    ids.sort_unstable();
    Ok(ids)
}

#[tokio::test]
async fn each_file_is_loaded_once_whatever_its_name_and_may_then_be_removed() {
    let dir = tempdir().unwrap();
    for (id, name) in (1..).zip(["month=9/a.parquet", "month=10/a.parquet", "part-c41f.parquet", "part-07be.parquet"]) {
        put(&dir, name, encode([id]));
        assert_eq!(load(&dir, source(&dir)).await, Ok((1..=id).collect()));
    }
    fs::remove_dir_all(dir.path().join("in/month=9")).unwrap();
    fs::rename(dir.path().join("in/part-c41f.parquet"), dir.path().join("in/done.parquet")).unwrap();
    let upload = encode([5]);
    ["_hidden.parquet", "a.parquet.tmp"].into_iter().for_each(|name| put(&dir, name, &upload));
    put(&dir, "upload.parquet", &upload[..20]);
    assert_eq!(job(dir.path(), source(&dir)).run().await.unwrap().waiting_files, 1);
    assert!(ParquetSource::new(dir.path().join("in/upload.parquet")).schema().is_err());
    put(&dir, "upload.parquet", &upload);
    assert_eq!(load(&dir, source(&dir)).await, Ok((1..=5).collect()));
}

#[tokio::test]
async fn a_rewritten_file_stops_the_job_unless_it_is_a_new_delivery() {
    let dir = tempdir().unwrap();
    let replace = |ids: &[i64]| {
        put(&dir, "a.tmp", encode(ids.to_vec()));
        fs::rename(dir.path().join("in/a.tmp"), dir.path().join("in/a.parquet")).unwrap();
    };
    for (ids, loaded) in [(&[1, 2, 9][..], &[1, 2, 9][..]), (&[1, 2, 9], &[1, 2, 9]), (&[10], &[1, 2, 9, 10])] {
        replace(ids);
        assert_eq!(load(&dir, source(&dir)).await.unwrap(), loaded);
    }
    replace(&[10, 11]);
    assert!(load(&dir, source(&dir)).await.unwrap_err().contains("has some of the same records"));
    let again = source(&dir).on_rewrite(OnRewrite::ReadAgain).settle_time(Duration::ZERO);
    assert_eq!(load(&dir, again).await.unwrap(), [1, 2, 9, 10, 10, 11]);

    // These two have the same footer.
    put(&dir, "b.parquet", encode([20, 21, 29]));
    load(&dir, source(&dir)).await.unwrap();
    put(&dir, "b.parquet", encode([20, 22, 29]));
    assert!(load(&dir, source(&dir)).await.unwrap_err().contains("b.parquet: the file changed"));
}

#[tokio::test]
async fn the_same_rows_with_an_added_column_are_no_new_delivery() {
    let dir = generate("pq.write_table(pa.table({'id': [1, 2]}), 'in/a.parquet')");
    load(&dir, source(&dir)).await.unwrap();
    let replace = "pq.write_table(pa.table({'id': [1, 2], 'z': [4, 5]}), 'x'); os.replace('x', 'in/a.parquet')";
    python(&dir, &format!("{IMPORTS}{replace}"));
    assert!(load(&dir, source(&dir)).await.unwrap_err().contains("has some of the same records"));
}

#[tokio::test]
async fn damage_stops_the_job_at_its_file_and_a_restored_file_continues() {
    let dir = generate(
        "pq.write_table(pa.table({'id': range(1000)}), 'whole', write_page_checksum=True, compression='none', \
         use_dictionary=False, row_group_size=100)\npq.write_table(pa.table({'id': [1000, 1001, 1002]}), 'short')",
    );
    let read = |name| fs::read(dir.path().join(name)).unwrap();
    let replaced = |name, old: &[u8], new: &[u8]| {
        let mut bytes = read(name);
        let at = bytes.windows(old.len()).position(|found| found == old).unwrap();
        bytes[at..at + new.len()].copy_from_slice(new);
        bytes
    };
    put(&dir, "a.parquet", replaced("whole", &750_i64.to_le_bytes(), &751_i64.to_le_bytes()));
    let error = load(&dir, source(&dir)).await.unwrap_err();
    assert!(error.contains("a.parquet") && error.contains("checksum"), "{error}");
    put(&dir, "a.parquet", read("whole"));
    // The file's row count is the field before its list of one row group.
    put(&dir, "b.parquet", replaced("short", b"\x16\x06\x19\x1c", b"\x16\x00"));
    let error = load(&dir, source(&dir)).await.unwrap_err();
    assert!(error.contains("b.parquet") && error.contains("counts 0 rows"), "{error}");
    job(dir.path(), source(&dir)).execute(JobCommand::Skip, CommandOptions::default()).await.unwrap();
    assert_eq!(load(&dir, source(&dir)).await, Ok((0..1000).collect()));
    put(&dir, "b.parquet", read("short"));
    assert_eq!(load(&dir, source(&dir)).await, Ok((0..1003).collect()));
}

#[tokio::test]
async fn a_position_of_version_1_continues_even_after_a_file_that_sorts_before_it() {
    let dir = tempdir().unwrap();
    let mut chain = crc32fast::Hasher::new();
    for (name, ids) in [("8.parquet", 0..5), ("9.parquet", 5..10)] {
        let bytes = encode(ids);
        let (content, tail) = bytes.split_last_chunk::<8>().unwrap();
        let footer = &content[content.len() - u32::from_le_bytes(*tail.first_chunk().unwrap()) as usize..];
        chain.update(
            &[name.as_bytes(), &(bytes.len() as u64).to_le_bytes(), &crc32fast::hash(footer).to_le_bytes()].concat(),
        );
        put(&dir, name, bytes);
        fs::File::open(dir.path().join("in").join(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    put(&dir, "10.parquet", encode([10]));
    let old = json!({"version": 1, "files": 2, "checksum": chain.finalize(), "rows": 3});
    let old = serde_json::from_value(old).unwrap();
    let mut reader = source(&dir);
    reader.seek(Some(&old)).await.unwrap();
    assert_eq!(reader.position(), old);
    let mut ids = Vec::new();
    while let Read::Records(records) = reader.read(10).await.unwrap() {
        ids.extend(
            records.iter().flat_map(|record| record.batch().column(0).as_primitive::<Int64Type>().values().to_vec()),
        );
    }
    assert_eq!(ids, [8, 9, 10]);
    fs::remove_file(dir.path().join("in/8.parquet")).unwrap();
    assert!(source(&dir).seek(Some(&old)).await.unwrap_err().to_string().contains("Restore them"));
    let mut resumed = source(&dir);
    resumed
        .seek(Some(&decode_position(&ratified::job::encode_position(&reader.position()).unwrap()).unwrap()))
        .await
        .unwrap();
    assert!(matches!(resumed.read(10).await.unwrap(), Read::End));
}

#[tokio::test]
async fn batches_are_sized_by_their_decoded_bytes() {
    let dir = generate(
        "duckdb.sql(\"COPY (SELECT id, body FROM (SELECT i id, i % 5 k FROM range(600) t(i)) JOIN (SELECT k, \
         repeat('terms', 20000) || k body FROM range(5) t(k)) USING (k)) TO 'in/a.parquet'\")\n\
         pq.write_table(pa.table({f'c{n}': [0] * 3000 for n in range(500)}), 'in/b.parquet')\n\
         pq.write_table(pa.table({'body': pa.array(['x' * 100000] * 300).dictionary_encode()}), 'in/c.parquet')",
    );
    let mut source = source(&dir);
    source.seek(None).await.unwrap();
    let mut rows = 0;
    loop {
        match source.read(4096).await.unwrap() {
            Read::Records(records) => {
                let bytes: usize = records.iter().map(|record| record.batch().get_array_memory_size()).sum();
                let count: usize = records.iter().map(|record| record.batch().num_rows()).sum();
                assert!(
                    bytes < 4 << 20 && (rows < 3600 || count < 30),
                    "{bytes} bytes in {count} rows after row {rows}"
                );
                rows += count;
            }
            Read::Idle => {}
            Read::End => break assert_eq!(rows, 3900),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn categories_of_several_files_read_back_equal() {
    let dir = generate(
        "for day, states in enumerate([['paid'], ['paid', 'refunded']]):\n  shops = pa.array([f'shop {day * 50 + n}' \
         for n in range(100)], pa.dictionary(pa.int8(), pa.string()))\n  os.makedirs('shops', exist_ok=True); \
         pq.write_table(pa.table({'v': shops}), f'shops/{day}.parquet')\n  os.makedirs('states', exist_ok=True); \
         pl.DataFrame({'v': pl.Series(states, dtype=pl.Enum(states))}).write_parquet(f'states/{day}.parquet')",
    );
    for name in ["shops", "states"] {
        let source = ParquetSource::new(dir.path().join(name));
        let sink = ObjectStoreSink::local(
            dir.path().join("in"),
            name.parse().unwrap(),
            Parquet::batches(source.schema().unwrap()),
        );
        Job::named(name)
            .source(source)
            .sink(sink.build().unwrap())
            .state_dir(dir.path().join("state"))
            .run()
            .await
            .unwrap();
    }
    let script = "import glob\nvalues = lambda read, dir: [v for path in sorted(glob.glob(dir + '/*.parquet')) for v \
        in read(path)]\nreaders = [lambda path: pq.read_table(path)['v'].to_pylist(), lambda path: \
        pl.read_parquet(path)['v'].to_list()]\nresult = [values(read, 'in/' + name) == values(readers[0], name) for \
        read in readers for name in ('shops', 'states')]";
    assert_eq!(python(&dir, &format!("{IMPORTS}{script}")), json!([true, true, true, true]));
}
