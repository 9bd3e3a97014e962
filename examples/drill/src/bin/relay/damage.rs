//! Invalid rows mixed into the purchases, and the output that must result.

use ratified_drill::relay::Expected;
use relay::{Output, read};

/// One invalid row follows every so many purchases.
const EVERY: usize = 40;

/// Adds rows that cannot be parsed, and rows with a negative amount, which only PostgreSQL rejects.
pub(crate) fn damage(file: &str) -> String {
    let mut rows = Vec::new();
    for (index, row) in file.lines().enumerate() {
        rows.push(row.to_owned());
        match index % (2 * EVERY) {
            0 if index > 0 => rows.push(format!("0,0,{index},1,1,-1.00")),
            EVERY => rows.push(format!("no purchase {index}")),
            _ => {}
        }
    }
    rows.join("\n")
}

/// What one pass must write.
pub(crate) fn expected(file: &str) -> Expected {
    let mut expected = Expected::default();
    for row in file.lines().skip(1) {
        match read(row) {
            Output::Sale { basket, product, cents: cents @ 0.. } => {
                expected.rows.push((basket.to_string(), format!("{product} {cents}")));
            }
            _ => expected.dead_letters.push(row.to_owned()),
        }
    }
    expected.messages = expected.rows.clone();
    expected
}
