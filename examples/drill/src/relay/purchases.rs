//! The input of the Kafka and Pulsar relays.

use super::expected::{Expected, Pair};
use crate::Draw;

/// One message of so many becomes a dead letter.
const REFUSED: u64 = 10;

/// Messages with their keys, and the output that they must become. No two purchases are alike.
pub fn purchases(count: u64, seed: u64) -> (Vec<Pair>, Expected) {
    let mut draw = Draw::new(seed);
    let mut messages = Vec::new();
    let mut expected = Expected { is_partitioned: true, ..Expected::default() };
    for product in 0..count {
        let basket = draw.below(count / 4 + 1).to_string();
        let cents = draw.below(10_000);
        if draw.below(REFUSED) == 0 {
            // A negative amount parses, and only PostgreSQL rejects it.
            let message = match product % 3 {
                0 => format!(r#"{{"basket":{basket},"product":{product},"cents":-1}}"#),
                _ => format!("no purchase of {product}"),
            };
            expected.dead_letters.push(message.clone());
            messages.push((basket, message));
            continue;
        }
        expected.messages.push((basket.clone(), format!(r#"{{"cents":{cents},"product":{product}}}"#)));
        expected.rows.push((basket.clone(), format!("{product} {cents}")));
        let purchase = format!(r#"{{"basket":{basket},"product":{product},"cents":{cents}}}"#);
        messages.push((basket, purchase));
    }
    (messages, expected)
}
