//! Reads the constants in CHECK constraints and column defaults. `Scalar::Exact(150, 2)` is the decimal 1.50.

use chrono::{DateTime, NaiveDate, NaiveDateTime};
use sqlparser::ast::{
    DataType, ExactNumberInfo, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator, Value,
};

use super::node::{Kind, MICROS_PER_DAY, Scalar};

const MAX_SCALE: u32 = 38;

/// `None` if the expression is not a constant, or is a cast that would change its value.
pub(super) fn constant(expression: &Expr) -> Option<Scalar<'static>> {
    match expression {
        Expr::Nested(inner) => constant(inner),
        Expr::Value(value) => plain(&value.value),
        Expr::Identifier(name) if name.quote_style == Some('"') => Some(Scalar::Text(name.value.clone().into())),
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match constant(expr)? {
            Scalar::Exact(units, scale) => Some(Scalar::Exact(units.checked_neg()?, scale)),
            Scalar::Float(value) => Some(Scalar::Float(-value)),
            _ => None,
        },
        Expr::TypedString(typed) => cast(plain(&typed.value.value)?, &typed.data_type),
        Expr::Cast { expr, data_type, format: None, .. } => cast(constant(expr)?, data_type),
        Expr::Function(function) => {
            let [value, kind] = arguments_of(function, &["arrow_cast"])?;
            match constant(kind)? {
                Scalar::Text(kind) if kind == "Date32" => cast(constant(value)?, &DataType::Date),
                Scalar::Text(kind) if kind.starts_with("Timestamp") => coerce(constant(value)?, Kind::Time),
                _ => None,
            }
        }
        _ => None,
    }
}

/// The arguments, if this is an ordinary call with `N` of them to a function with one of these lowercase names.
pub(super) fn arguments_of<'a, const N: usize>(function: &'a Function, names: &[&str]) -> Option<[&'a Expr; N]> {
    let FunctionArguments::List(list) = &function.args else { return None };
    if !names.contains(&function.name.to_string().to_ascii_lowercase().as_str()) {
        return None;
    }
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expression)) => Some(expression),
        _ => None,
    });
    arguments.collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Converts a string to the kind of value that it is compared with.
pub(super) fn coerce(value: Scalar<'static>, kind: Kind) -> Option<Scalar<'static>> {
    match (value, kind) {
        (Scalar::Null, _) => Some(Scalar::Null),
        (Scalar::Text(text), Kind::Number) => number(&text),
        (Scalar::Text(text), Kind::Time) => time(&text).map(|micros| Scalar::Time(micros.into())),
        (value, _) => (value.kind() == kind).then_some(value),
    }
}

fn plain(value: &Value) -> Option<Scalar<'static>> {
    match value {
        Value::Null => Some(Scalar::Null),
        Value::Boolean(value) => Some(Scalar::Boolean(*value)),
        Value::Number(text, _) => number(text),
        Value::SingleQuotedString(text) => Some(Scalar::Text(text.clone().into())),
        _ => None,
    }
}

fn cast(value: Scalar<'static>, to: &DataType) -> Option<Scalar<'static>> {
    let scale = match to {
        DataType::Timestamp(..) | DataType::TimestampNtz(_) => return coerce(value, Kind::Time),
        DataType::Date => {
            return coerce(value, Kind::Time)
                .filter(|day| matches!(day, Scalar::Time(micros) if micros % MICROS_PER_DAY == 0));
        }
        DataType::Double(_) | DataType::DoublePrecision => {
            return coerce(value, Kind::Number)?.to_float().map(Scalar::Float);
        }
        DataType::Decimal(ExactNumberInfo::PrecisionAndScale(_, scale)) => u32::try_from(*scale).ok()?,
        DataType::BigInt(_) => 0,
        _ => return None,
    };
    coerce(value, Kind::Number).filter(|number| matches!(number, Scalar::Exact(_, own) if *own <= scale))
}

fn number(text: &str) -> Option<Scalar<'static>> {
    if text.contains(['e', 'E']) {
        return text.parse().ok().filter(|value: &f64| value.is_finite()).map(Scalar::Float);
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let scale = u32::try_from(fraction.len()).ok().filter(|scale| *scale <= MAX_SCALE)?;
    Some(Scalar::Exact(format!("{whole}{fraction}").parse().ok()?, scale))
}

/// A time without an offset is in UTC.
fn time(text: &str) -> Option<i64> {
    let text = text.trim_end_matches(" UTC").replacen(' ', "T", 1);
    let local = text.parse::<NaiveDateTime>().ok().or_else(|| text.parse::<NaiveDate>().ok()?.and_hms_opt(0, 0, 0));
    let instant =
        local.map(|local| local.and_utc()).or_else(|| Some(DateTime::parse_from_rfc3339(&text).ok()?.to_utc()))?;
    instant.timestamp_subsec_nanos().is_multiple_of(1000).then(|| instant.timestamp_micros())
}
