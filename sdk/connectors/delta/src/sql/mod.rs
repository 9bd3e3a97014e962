//! The SQL in a table's metadata: CHECK constraints and column defaults.
//!
//! Spark and `deltalake` store expressions in their own dialects. Anything whose meaning is in doubt is rejected.

mod compile;
mod literal;
mod node;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Fields};
use ratified_runtime::SinkError;
use serde_json::{Value, json};
use sqlparser::{ast::Expr, dialect::GenericDialect, parser::Parser, tokenizer::Token};

use self::node::{Kind, Node, Scalar};

const PROPERTY: &str = "delta.constraints.";
/// Bounds the depth of the expression tree.
const MAX_SQL_BYTES: usize = 64 << 10;

pub(crate) struct Constraints(Vec<Constraint>);

struct Constraint {
    property: String,
    sql: String,
    condition: Node,
}

impl Constraints {
    /// The error names the first constraint that cannot be evaluated.
    pub(crate) fn new(properties: &HashMap<String, String>, columns: &Fields) -> Result<Self, String> {
        let mut constraints = Vec::new();
        for (property, sql) in constraint_properties(properties) {
            let compiled = parse(&sql).and_then(|expression| compile::condition(&expression, columns));
            let condition =
                compiled.map_err(|why| format!("checkConstraints ({property} = {sql:?}, in which {why})"))?;
            constraints.push(Constraint { property, sql, condition });
        }
        Ok(Self(constraints))
    }

    pub(crate) fn texts(&self) -> BTreeMap<String, String> {
        self.0.iter().map(|constraint| (constraint.property.clone(), constraint.sql.clone())).collect()
    }

    /// Unlike in standard SQL, a null result violates a constraint.
    pub(crate) fn check(&self, batch: &RecordBatch) -> Result<(), SinkError> {
        for row in 0..batch.num_rows() {
            for Constraint { property, sql, condition } in &self.0 {
                if condition.evaluate(batch.columns(), row) != Scalar::Boolean(true) {
                    let why =
                        format!("the row violates {property}, CHECK ({sql}); correct the record or the constraint");
                    return Err(SinkError::invalid_record(why).at_record(row));
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn constraint_properties(properties: &HashMap<String, String>) -> BTreeMap<String, String> {
    let constraints = properties.iter().filter(|(key, _)| key.to_ascii_lowercase().starts_with(PROPERTY));
    constraints.map(|(name, sql)| (name.clone(), sql.clone())).collect()
}

/// A column's default in the form of a JSON record's field. `None` unless it is a constant of the column's type.
pub(crate) fn default_value(sql: &str, column: &DataType) -> Option<Value> {
    let value = literal::constant(&parse(sql).ok()?)?;
    Some(match (literal::coerce(value, Kind::of(column))?, column) {
        (Scalar::Null, _) => Value::Null,
        (Scalar::Boolean(value), _) => json!(value),
        (Scalar::Text(text), _) => json!(text),
        (Scalar::Exact(units, 0), _) => json!(i64::try_from(units).ok()?), // An unscaled value and its scale.
        (Scalar::Exact(units, scale), DataType::Decimal128(..)) => json!(format!("{units}e-{scale}")),
        (number @ (Scalar::Exact(..) | Scalar::Float(_)), _) if column.is_floating() => json!(number.to_float()?),
        (Scalar::Time(micros), _) => {
            let time = chrono::DateTime::from_timestamp_micros(micros.try_into().ok()?)?;
            json!(match column {
                DataType::Date32 => time.date_naive().to_string(),
                DataType::Timestamp(_, None) => time.naive_utc().to_string(),
                _ => time.to_string(),
            })
        }
        _ => return None,
    })
}

fn parse(sql: &str) -> Result<Expr, String> {
    if sql.len() > MAX_SQL_BYTES {
        return Err(format!("the text exceeds {MAX_SQL_BYTES} bytes"));
    }
    if sql.contains('\\') {
        return Err("a backslash has no single meaning".to_owned());
    }
    let parsed = Parser::new(&GenericDialect).try_with_sql(sql).and_then(|mut parser| {
        let expression = parser.parse_expr()?;
        parser.expect_token(&Token::EOF).map(|_| expression)
    });
    parsed.map_err(|error| format!("the syntax is unknown: {error}"))
}
