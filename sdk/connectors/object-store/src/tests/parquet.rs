//! Batches that differ from the file's schema, and compression codecs.

use ::parquet::{
    arrow::arrow_reader::ParquetRecordBatchReader, basic::Compression, file::properties::WriterProperties,
};
use arrow_array::{
    ArrayRef, FixedSizeListArray, Int64Array, LargeListArray, ListArray, MapArray, RecordBatch, StringArray,
    StructArray,
};
use arrow_schema::Field;
use ratified_runtime::spi::WriterRecordHooks as _;

use super::*;
use crate::spi::ParquetTuning as _;

fn amounts(columns: &[(&str, Option<i64>)]) -> RecordBatch {
    let column = |value| Arc::new(Int64Array::from(vec![value])) as ArrayRef;
    RecordBatch::try_from_iter(columns.iter().map(|(name, value)| (name, column(*value)))).unwrap()
}

/// The batch itself, and as one column inside each kind of container.
fn nestings(batch: &RecordBatch) -> Vec<RecordBatch> {
    let inner: ArrayRef = Arc::new(StructArray::from(batch.clone()));
    let fixed =
        FixedSizeListArray::new(Arc::new(Field::new("item", inner.data_type().clone(), true)), 1, inner.clone(), None);
    let columns: [ArrayRef; 5] = [
        Arc::new(MapArray::new_from_strings(["key"].into_iter(), &inner, &[0, 1]).unwrap()),
        Arc::new(ListArray::from(fixed.clone())),
        Arc::new(LargeListArray::from(fixed.clone())),
        Arc::new(fixed),
        inner,
    ];
    columns
        .map(|column| RecordBatch::try_from_iter([("price", column)]).unwrap())
        .into_iter()
        .chain([batch.clone()])
        .collect()
}

fn format(like: &RecordBatch, batch: RecordBatch) -> Parquet<()> {
    Parquet::new(like.schema(), move |_| Ok(batch.clone()))
}

fn round_trip(format: &Parquet<()>) -> Result<RecordBatch, SinkError> {
    let mut encoder = format.encoder().map_err(SinkError::Rejected)?;
    let mut file = Vec::new();
    encoder.write((), &mut file).and_then(|()| encoder.finish(&mut file)).map_err(SinkError::Rejected)?;
    Ok(ParquetRecordBatchReader::try_new(bytes::Bytes::from(file), 1).unwrap().next().unwrap().unwrap())
}

fn clean() -> RecordBatch {
    amounts(&[("net", Some(100)), ("tax", Some(19))])
}

#[test]
fn columns_are_matched_by_name_at_every_level() {
    for (right, swapped) in nestings(&clean()).iter().zip(nestings(&clean().project(&[1, 0]).unwrap())) {
        assert_eq!(round_trip(&format(right, swapped)).unwrap(), *right);
    }
}

#[test]
fn a_null_blames_the_record_and_other_columns_blame_the_sink() {
    for (batch, scope) in [
        (amounts(&[("tax", None), ("net", Some(1))]), ErrorScope::Record),
        (amounts(&[("net", Some(1))]), ErrorScope::Sink),
        (amounts(&[("net", Some(1)), ("vat", Some(1))]), ErrorScope::Sink),
        (amounts(&[("net", Some(1)), ("tax", Some(1)), ("tip", Some(1))]), ErrorScope::Sink),
    ] {
        for (right, wrong) in nestings(&clean()).iter().zip(nestings(&batch)) {
            let error = round_trip(&format(right, wrong)).unwrap_err();
            assert!(error.scope() == scope && error.to_string().contains("tax\""), "{error}");
        }
    }
}

#[test]
fn a_wrong_type_blames_the_sink() {
    let text = || Arc::new(StringArray::from(vec!["1"])) as ArrayRef;
    let unchecked = format(&clean(), RecordBatch::try_from_iter([("net", text()), ("tax", text())]).unwrap());
    let checked = Parquet::new(clean().schema(), move |_| {
        RecordBatch::try_new(clean().schema(), vec![text(), text()]).map_err(Cause::new)
    });
    for format in [unchecked, checked] {
        assert_eq!(round_trip(&format).unwrap_err().scope(), ErrorScope::Sink);
    }
}

#[test]
fn a_codec_works_or_is_named_in_an_error() {
    let with = |codec| {
        let properties = WriterProperties::builder().set_column_compression("tax".into(), codec).build();
        round_trip(&format(&clean(), clean()).properties(properties))
    };
    for codec in [
        Compression::ZSTD(Default::default()),
        Compression::GZIP(Default::default()),
        Compression::LZ4,
        Compression::LZ4_RAW,
    ] {
        assert_eq!(with(codec).unwrap(), clean());
    }
    for codec in [Compression::LZO, Compression::BROTLI(Default::default())] {
        let error = match with(codec) {
            // Another crate in the build may enable Brotli.
            Ok(batch) if codec != Compression::LZO && batch == clean() => continue,
            result => result.unwrap_err(),
        };
        assert!(
            error.scope() == ErrorScope::Sink && error.to_string().contains(&format!("{codec} of column \"tax\"")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn interleaved_records_reach_their_files_in_order_and_the_batch_is_kept() {
    fn numbers(values: &[Option<i64>]) -> RecordBatch {
        RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(values.to_vec())) as ArrayRef)]).unwrap()
    }
    let partition = |n: &Option<i64>| target(&(n.unwrap_or(0).pow(2) % 17).to_string());
    let format = Parquet::new(numbers(&[]).schema(), |values| Ok(numbers(values))).batch_rows(7);
    let store = InMemory::new();
    let sink = ObjectStoreSink::multipart(store.clone(), target("t"), format).route(partition).build().unwrap();
    let original: Vec<_> = (0..500).map(Some).chain([None]).collect();
    let mut writer = sink.writer().await.unwrap();
    let mut records = original.clone();

    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let error = writer.write_borrowed(&txn(1), &mut handle, &mut records).await.unwrap_err();
    assert_eq!((error.scope(), &records), (ErrorScope::Record, &original));
    records.retain(|record| writer.check_record(record).is_ok());

    let mut handle = writer.begin(&txn(2)).await.unwrap();
    writer.write_borrowed(&txn(2), &mut handle, &mut records).await.unwrap();
    writer.pre_commit(&txn(2), &mut handle).await.unwrap();
    assert_eq!((&records[..], handle.keys().len()), (&original[..500], 9));
    assert_eq!(sink.committer().await.unwrap().commit(&txn(2), &handle).await.unwrap(), Committed::Now);
    for key in handle.keys() {
        let expected: Vec<_> =
            records.iter().copied().filter(|n| key.starts_with(&format!("{}/", partition(n)))).collect();
        let file = store.get(&key.into()).await.unwrap().bytes().await.unwrap();
        assert_eq!(ParquetRecordBatchReader::try_new(file, 500).unwrap().next().unwrap().unwrap(), numbers(&expected));
    }
}
