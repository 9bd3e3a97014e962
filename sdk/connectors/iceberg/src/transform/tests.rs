use arrow_array::{Date32Array, Decimal128Array, Int64Array, TimestampMicrosecondArray};
use iceberg::{
    spec::{Datum, PrimitiveType},
    transform::create_transform_function,
};
use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

fn assert_matches_reference(array: impl Array + 'static, datum: &Datum, transforms: &[Transform]) {
    let array: ArrayRef = Arc::new(array);
    for transform in transforms {
        let expected = create_transform_function(transform).unwrap().transform_literal(datum).unwrap().unwrap();
        let mut actual = Vec::new();
        value::encode(&apply(*transform, &array).unwrap(), 0, &mut actual).unwrap();
        assert_eq!(actual, expected.to_bytes().unwrap().into_vec(), "{transform} of {datum}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn transforms_match_the_iceberg_crate(
        int in -700_000..700_000_i32,
        long in (any::<i64>(), 8..64_u32).prop_map(|(bits, shift)| bits >> shift),
        text in "\\PC{0,20}",
        size in 1..20_u32,
    ) {
        use Transform::{Bucket, Day, Hour, Month, Truncate, Year};
        let sized = [Bucket(size), Truncate(size)];
        assert_matches_reference(Int32Array::from(vec![int]), &Datum::int(int), &sized);
        assert_matches_reference(Int64Array::from(vec![long]), &Datum::long(long), &sized);
        assert_matches_reference(StringArray::from(vec![&*text]), &Datum::string(&text), &sized);
        let bytes = BinaryArray::from(vec![text.as_bytes()]);
        assert_matches_reference(bytes, &Datum::binary(text.bytes()), &[Bucket(size)]);
        let decimal = PrimitiveType::Decimal { precision: 38, scale: 10 };
        let decimal = Datum::try_from_bytes(&long.to_be_bytes(), decimal).unwrap();
        assert_matches_reference(Decimal128Array::from(vec![i128::from(long)]), &decimal, &sized);
        assert_matches_reference(Date32Array::from(vec![int]), &Datum::date(int), &[Bucket(size), Year, Month, Day]);
        let times = TimestampMicrosecondArray::from(vec![long]);
        assert_matches_reference(times, &Datum::timestamp_micros(long), &[Bucket(size), Year, Month, Day, Hour]);
    }
}

#[test]
fn a_result_that_would_wrap_names_its_row() {
    let decimals = Decimal128Array::from(vec![999, -999]).with_precision_and_scale(3, 2).unwrap();
    let cases: [(Transform, ArrayRef); 4] = [
        (Transform::Truncate(10), Arc::new(Int32Array::from(vec![None, Some(i32::MIN)]))),
        (Transform::Truncate(10), Arc::new(decimals)),
        (Transform::Hour, Arc::new(TimestampMicrosecondArray::from(vec![0, i64::MAX]))),
        (Transform::Month, Arc::new(Date32Array::from(vec![0, i32::MAX]))),
    ];
    for (transform, array) in cases {
        assert_eq!(apply(transform, &array).unwrap_err(), Failure::OutOfRange(1), "{transform}");
    }
}
