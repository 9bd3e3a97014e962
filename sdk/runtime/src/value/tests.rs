use std::collections::BTreeMap;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use super::{
    number::{Digits, is_rounded_float},
    *,
};

const LONG: &str = "12345678901234567.89";

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Sale { amount: Decimal, ratio: f64, note: Option<String> },
}

#[derive(Debug, PartialEq, Deserialize)]
enum Plain {
    Nothing,
    One(Decimal),
    Two(Decimal, f32),
    Named { amount: Option<Decimal> },
}

#[test]
fn a_decimal_gets_its_digits_at_any_depth() {
    let amount: Decimal = LONG.parse().unwrap();
    let text = format!(
        r#" {{"7": ["Nothing", {{"One": {LONG}}}, {{"Two": [{LONG}, 0.5]}}, {{"Named": {{"amount": {LONG}}}}}]}}"#
    );
    let expected =
        vec![Plain::Nothing, Plain::One(amount), Plain::Two(amount, 0.5), Plain::Named { amount: Some(amount) }];
    assert_eq!(from_json::<BTreeMap<u8, Vec<Plain>>>(&text).unwrap(), [(7, expected)].into());
    let text = format!(r#"{{"ratio": 3.14159265358979323846, "kind": "Sale", "unknown": {LONG}, "amount": {LONG}}}"#);
    assert_eq!(from_json::<Tagged>(&text).unwrap(), Tagged::Sale { amount, ratio: std::f64::consts::PI, note: None });
    let text = format!(r#"["borrowed", {LONG}, 123456789012345678901]"#);
    let (name, raw, integer) = from_json::<(&str, &RawValue, u128)>(&text).unwrap();
    assert_eq!((name, raw.get(), integer), ("borrowed", LONG, 123_456_789_012_345_678_901));
}

#[test]
fn a_number_that_its_target_would_change_is_an_error() {
    for text in
        [LONG, "90071992547409.93", "9999999999999999.9", "123456789012345678901", "1.00000000000000001", "1e-400"]
    {
        let error = from_json::<Value>(&format!(r#"{{"v":[{text}]}}"#)).unwrap_err().to_string();
        assert!(error.starts_with(&format!("serde_json::Value would round the number {text};")), "{error}");
    }
    for text in ["0.12345678901234567890123456789", "\"7922816251426433759354395033.65\"", "1e-30"] {
        assert!(from_json::<Decimal>(text).is_err(), "{text}");
    }
    assert!(
        from_json::<f32>("1e39").is_err() && from_json::<f32>("1e-50").is_err() && from_json::<f64>("1e-400").is_err()
    );
    for text in [format!("[{LONG}] x"), format!("[{LONG}"), "[".repeat(200) + "1e-40" + &"]".repeat(200)] {
        assert!(from_json::<Value>(&text).is_err(), "{text}");
    }
}

#[test]
fn printed_floats_and_digits_in_strings_stay_as_they_were() {
    let text =
        r#"[0.10000000000000001, -122.419415999999998, 5e-324, 1e20, 18446744073709551615, "12345678901234567.89"]"#;
    assert_eq!(from_json::<Value>(text).unwrap(), json!([0.1, -122.419416, 5e-324, 1e20, u64::MAX, LONG]));
    assert!(
        is_rounded_float("90071992547409.93".parse().unwrap())
            && !is_rounded_float(1e30)
            && !is_rounded_float(0.1 + 0.2)
    );
}

#[test]
fn random_numbers_are_exact_or_rejected() {
    let mut random = StdRng::seed_from_u64(35);
    for _ in 0..3000 {
        let bits = random.random_range(1..96);
        let scale = random.random_range(0..=8);
        let amount = Decimal::from_i128_with_scale(random.random_range(-(1_i128 << bits)..1 << bits), scale);
        let padded = format!("{}[{amount}]", " ".repeat(random.random_range(0..16)));
        assert_eq!(from_json::<[Decimal; 1]>(&padded).unwrap(), [amount]);
        if let Ok([value]) = from_json::<[Value; 1]>(&padded) {
            assert_eq!(Digits::of(&value.to_string()), Digits::of(&amount.to_string()), "{amount}");
        }
        let float = f64::from_bits(random.random());
        if float.is_finite() {
            assert_eq!(from_json::<Value>(&json!(float).to_string()).unwrap(), json!(float));
        }
    }
}
