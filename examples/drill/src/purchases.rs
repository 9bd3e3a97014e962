//! The input of the Kafka and Pulsar relays, and what it must become.

use crate::Draw;

/// One message of so many becomes a dead letter.
const REFUSED: u64 = 10;

/// Two texts: a key and a value, or a basket and a sale.
pub type Pair = (String, String);

/// What a message must become: a message of the second topic, unless it is no purchase, and a row.
#[derive(Debug)]
pub struct Expected {
    /// The key and the value.
    pub sale: Option<Pair>,
    /// The basket and the rest of the row.
    pub row: Pair,
}

/// How a dead letter is compared: its content takes the place of a basket, so that dead letters are sorted.
fn refused(content: &str) -> Pair {
    (content.to_owned(), "refused".to_owned())
}

/// Messages with their keys, and what they must become. No two purchases are alike.
pub fn purchases(count: u64, seed: u64) -> (Vec<Pair>, Vec<Expected>) {
    let mut draw = Draw::new(seed);
    let mut buy = |product: u64| {
        let (basket, cents) = (draw.below(count / 4 + 1).to_string(), draw.below(10_000));
        if draw.below(REFUSED) == 0 {
            // A negative amount parses, and only PostgreSQL rejects it.
            let message = match product % 3 {
                0 => format!(r#"{{"basket":{basket},"product":{product},"cents":-1}}"#),
                _ => format!("no purchase of {product}"),
            };
            let row = refused(&message);
            return ((basket, message), Expected { sale: None, row });
        }
        let purchase = format!(r#"{{"basket":{basket},"product":{product},"cents":{cents}}}"#);
        let sale = format!(r#"{{"cents":{cents},"product":{product}}}"#);
        let row = (basket.clone(), format!("{product} {cents}"));
        ((basket.clone(), purchase), Expected { sale: Some((basket, sale)), row })
    };
    (0..count).map(&mut buy).unzip()
}

/// Sales of one basket keep their order; that of baskets means nothing, since they come from several partitions.
pub fn in_order(sales: impl Iterator<Item = Pair>) -> Vec<String> {
    let mut sales: Vec<_> = sales.collect();
    sales.sort_by(|(basket, _), (other, _)| basket.cmp(other));
    sales.into_iter().map(|(basket, sale)| format!("{basket} {sale}")).collect()
}

/// Creates a pass's tables. No key prevents a duplicate sale, so only the transactions do.
pub fn tables(schema: &str) -> String {
    format!(
        "DO $$ BEGIN IF to_regclass('{schema}.sale') IS NULL THEN CREATE SCHEMA IF NOT EXISTS {schema}; \
         CREATE TABLE {schema}.sale (seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, basket bigint, product bigint, \
         cents bigint CHECK (cents >= 0)); CREATE TABLE {schema}.refused (position text, content text, reason text); END IF; END $$"
    )
}

/// The rows and dead letters in those tables. `sql` runs a query through psql.
pub fn found_rows(schema: &str, sql: impl Fn(&str) -> String) -> Vec<String> {
    let sales = sql(&format!("SELECT basket, product || ' ' || cents FROM {schema}.sale ORDER BY seq"));
    let letters = sql(&format!("SELECT content FROM {schema}.refused"));
    let row = |row: &str| row.split_once('|').map(|(basket, sale)| (basket.to_owned(), sale.to_owned()));
    in_order(sales.lines().filter_map(row).chain(letters.lines().map(refused)))
}
