use base64::engine::general_purpose::STANDARD;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

use super::*;

pub(crate) fn id(number: u64) -> TxnId {
    let random = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    format!("0192{:04x}-{:04x}-7000-8000-{random:012x}", number >> 16, number & 0xffff).parse().unwrap()
}

fn record(payload: &[u8], number: u64) -> Vec<u8> {
    let payload = STANDARD.encode(payload);
    format!(r#"{{"version":1,"owner":"host:7","payload":"{payload}","sequence":[1,{number}]}}"#).into_bytes()
}

/// The record of a job that has read `number` lines, with the previous commit's id in two places.
pub(crate) fn value(number: u64) -> Vec<u8> {
    let previous = id(number - 1);
    let padding = "the same in each commit. ".repeat(40);
    let payload = format!(r#"{{"revision":"{previous}"}} line {number} {padding} {{"txn":"{previous}"}}"#);
    record(payload.as_bytes(), number)
}

fn base(number: u64) -> Base {
    Base::new(id(number).as_uuid(), &value(number)).unwrap()
}

#[test]
fn the_format_is_these_bytes() {
    let with = |previous: u64, line: &str| record(format!("{} line {line} of a file", id(previous)).as_bytes(), 1);
    let mut base = Base::new(Uuid::from_u128(0xab), &with(0, "9")).unwrap();
    let row = base.row(id(0), &with(1, "10")).unwrap();
    let patch = b"\x06\x02\x01\x04\x0c\x9e\x37\x79\xb9\x7f\x4a\x67\x05\x0110";
    assert_eq!(row.to_bytes(), [&0xab_u64.to_be_bytes()[..], id(0).as_bytes(), patch].concat());
    assert_eq!(row.to_text(), "00000000000000ab01920000000070008000000000000000BgIBBAyeN3m5f0pnBQExMA");
    assert_eq!(CommitRow::of_base(Uuid::from_u128(0xab)).to_text(), "00000000000000ab");
}

#[test]
fn a_row_round_trips_and_a_cut_one_is_rejected() {
    for row in [base(5).row(id(6), &value(6)).unwrap(), CommitRow::of_base(id(5).as_uuid())] {
        assert_eq!(CommitRow::from_bytes(&row.to_bytes()).as_ref(), Some(&row));
        assert_eq!(CommitRow::from_text(&row.to_text()).as_ref(), Some(&row));
    }
    let row = base(5).row(id(6), &value(6)).unwrap();
    assert_eq!([7, 9, 23].map(|length| CommitRow::from_bytes(&row.to_bytes()[..length])), [None, None, None]);
    assert_eq!([15, 17, 47].map(|length| CommitRow::from_text(&row.to_text()[..length])), [None, None, None]);
}

#[test]
fn rows_stay_narrow_and_a_base_is_renewed_once_they_have_cost_eight() {
    let mut base = base(990);
    let rows: Vec<_> = (991..5000).map_while(|number| base.row(id(number), &value(number))).collect();
    assert!(rows.iter().all(|row| row.to_bytes().len() < 64));
    let patches: usize = rows.iter().map(|row| row.to_bytes().len() - 24).sum();
    assert!((8 * value(1000).len() - patches) < 64, "{patches}");
}

#[test]
fn a_record_that_has_changed_much_needs_a_new_base() {
    let state: Vec<u8> = (0..1000_u64).map(|number| id(number).as_bytes()[15]).collect();
    assert_eq!(base(5).row(id(6), &record(&state, 6)), None);
    assert_eq!(base(5).row(id(6), b"no record"), None);
}

#[test]
fn a_row_fits_only_its_own_base() {
    let row = base(5).row(id(7), &value(7)).unwrap();
    assert_eq!([base(5).value(&row), base(6).value(&row)], [Some(value(7)), None]);
}

#[test]
fn resolved_records_are_those_of_the_last_commit() {
    let records_of = |number| {
        let keys = [Key::Commit(id(number)), Key::Done(id(number))].map(|key| key.to_string());
        BTreeMap::from_iter(keys.into_iter().zip([value(number), Vec::new()]).chain([("claim".into(), vec![1])]))
    };
    let resolved = |base: u64, row: String| {
        let mut records = records_of(base);
        records.insert(ROW_KEY.to_owned(), row.into_bytes());
        resolve(&mut records).ok().map(|_| records)
    };
    let row = base(5).row(id(7), &value(7)).unwrap();
    assert_eq!(resolved(5, row.to_text()), Some(records_of(7)));
    assert_eq!(resolved(5, CommitRow::of_base(id(5).as_uuid()).to_text()), Some(records_of(5)));
    assert_eq!(resolved(4, row.to_text()), Some(records_of(4)));
    assert_eq!(resolved(5, row.to_text()[..48].to_owned() + "//8"), None);
}

fn payloads() -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        vec(any::<u8>(), 0..9),
        "[-0aA\n\"]{0,40}".prop_map(String::into_bytes),
        (0..4_u64).prop_map(|number| id(number).to_string().into_bytes()),
        (0..4_u64).prop_map(|number| id(number).to_string().to_uppercase().into_bytes()),
        (0..4_u128).prop_map(|number| Uuid::from_u128(number).to_string().into_bytes()),
    ];
    vec(part, 0..6).prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_payload_is_restored_from_its_flat_form(payload in payloads()) {
        let value = record(&payload, 1);
        prop_assert_eq!(flat::restore(&flat::flatten(&value).unwrap()), Some(value));
    }

    #[test]
    fn a_patch_gives_the_new_bytes(old in payloads(), new in payloads()) {
        let patch = patch::between(&old, &new, usize::MAX).unwrap();
        prop_assert_eq!(patch::apply(&old, &patch), Some(new));
    }
}
