//! The values, and what each must become.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

pub(crate) const COLUMNS: [&str; 5] = ["amount", "ratio", "at", "key", "note"];

/// Where a value must be stored. Elsewhere it may be a dead letter, but never another value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fits {
    Nowhere,
    /// In a struct and in JSON.
    Record,
    /// Also in `decimal(38, 18)`.
    Column,
    /// Also in a `serde_json::Value`.
    Everywhere,
}

pub(crate) struct Case {
    pub(crate) column: &'static str,
    pub(crate) text: String,
    pub(crate) fits: Fits,
}

impl Case {
    pub(crate) fn json(&self) -> String {
        if matches!(self.column, "amount" | "ratio") {
            self.text.clone()
        } else {
            serde_json::json!(self.text).to_string()
        }
    }
}

/// The fixed table, followed by seeded random values.
pub(crate) fn cases() -> Vec<Case> {
    use Fits::*;

    let fixed = [
        ("amount", "12.50", Everywhere),
        ("amount", "-0.000000000000000001", Everywhere),
        ("amount", "1e2", Everywhere),
        ("amount", "18446744073709551615", Everywhere),
        ("amount", "90071992547409.93", Column),
        ("amount", "12345678901234567.89", Column),
        ("amount", "9999999999999999.9", Column),
        ("amount", "1.234567890123456789", Column),
        ("amount", "123456789012345678901", Record),
        ("amount", "0.0000000000000000001", Record),
        ("amount", "0.12345678901234567890123456789012", Nowhere),
        ("ratio", "0.30000000000000004", Everywhere),
        ("ratio", "0.10000000000000001", Everywhere),
        ("ratio", "5e-324", Everywhere),
        ("ratio", "1.7976931348623157e308", Everywhere),
        ("ratio", "3.14159265358979323846", Column),
        ("ratio", "1e999", Nowhere),
        ("at", "2026-01-01T00:00:00Z", Everywhere),
        ("at", "2024-02-29T23:59:59.123456+05:30", Everywhere),
        ("at", "1969-12-31T23:59:59.999999Z", Everywhere),
        ("at", "2026-01-01T00:00:00.123456289Z", Everywhere),
        ("at", "2023-02-29T00:00:00Z", Nowhere),
        ("key", "67E55044-10B1-426F-9247-BB680E5FE0C8", Everywhere),
        ("key", "customer-unknown", Nowhere),
        ("note", "007", Everywhere),
        ("note", "12345678901234567.89", Everywhere),
        ("note", " a,\t\"b\"\r\n\\N 'c' 東京 🦀 ", Everywhere),
    ];
    let mut cases = Vec::from(fixed.map(|(column, text, fits)| Case { column, text: text.to_owned(), fits }));
    let mut random = StdRng::seed_from_u64(35);
    for _ in 0..40 {
        let bits = random.random_range(1..66);
        let scale = random.random_range(0..=8);
        let amount =
            rust_decimal::Decimal::from_i128_with_scale(random.random_range(-(1_i128 << bits)..1 << bits), scale);
        let ratio = f64::from_bits(random.random::<u64>() & !(1 << 52));
        let at = chrono::DateTime::from_timestamp_micros(random.random_range(-(1 << 52)..1 << 55)).unwrap();
        cases.push(Case { column: "amount", text: amount.to_string(), fits: Column });
        cases.push(Case { column: "ratio", text: format!("{ratio:e}"), fits: Everywhere });
        cases.push(Case { column: "at", text: at.to_rfc3339(), fits: Everywhere });
    }
    cases
}
