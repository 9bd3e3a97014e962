//! A compiled expression, and its evaluation by Spark's rules.

use std::{borrow::Cow, cmp::Ordering};

use arrow_array::{
    Array, ArrayRef,
    cast::AsArray as _,
    types::{
        Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
        TimestampMicrosecondType,
    },
};
use arrow_schema::DataType;

pub(super) const MICROS_PER_DAY: i128 = 86_400_000_000;

/// Values of one kind can be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Boolean,
    Number,
    Text,
    Time,
    /// It can only be tested for null.
    Other,
}

impl Kind {
    pub(super) fn of(column: &DataType) -> Self {
        match column {
            DataType::Boolean => Self::Boolean,
            DataType::Utf8 => Self::Text,
            DataType::Date32 | DataType::Timestamp(..) => Self::Time,
            number if number.is_numeric() => Self::Number,
            _ => Self::Other,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Scalar<'a> {
    Null,
    Boolean(bool),
    /// An integer or a decimal: the unscaled value and the scale.
    Exact(i128, u32),
    Float(f64),
    Text(Cow<'a, str>),
    /// Microseconds since 1970. A date is its midnight.
    Time(i128),
    Other,
}

impl Scalar<'_> {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Boolean(_) => Kind::Boolean,
            Self::Exact(..) | Self::Float(_) => Kind::Number,
            Self::Text(_) => Kind::Text,
            Self::Time(_) => Kind::Time,
            Self::Null | Self::Other => Kind::Other,
        }
    }

    pub(super) fn to_float(&self) -> Option<f64> {
        match *self {
            Self::Float(value) => Some(value),
            Self::Exact(units, 0) => Some(units as f64),
            Self::Exact(units, scale) => format!("{units}e-{scale}").parse().ok(),
            _ => None,
        }
    }

    /// `None` if either is null. NaN equals itself, and is greater than every other number.
    fn compare(&self, other: &Self) -> Option<Ordering> {
        Some(match (self, other) {
            (Self::Boolean(a), Self::Boolean(b)) => a.cmp(b),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Time(a), Self::Time(b)) => a.cmp(b),
            (Self::Exact(_, coarse), Self::Exact(_, fine)) if coarse > fine => other.compare(self)?.reverse(),
            (Self::Exact(a, coarse), Self::Exact(b, fine)) => {
                a.saturating_mul(10_i128.saturating_pow(fine - coarse)).cmp(b)
            }
            _ => {
                let a = self.to_float()?;
                let b = other.to_float()?;
                a.partial_cmp(&b).unwrap_or(a.is_nan().cmp(&b.is_nan()))
            }
        })
    }
}

#[derive(Debug, Clone)]
pub(super) enum Node {
    /// The indexes that lead through structs to a column.
    Column(Vec<usize>),
    Constant(Scalar<'static>),
    Compare(Box<[Node; 2]>, fn(Ordering) -> bool),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    IsNull(Box<Node>),
    Length(Box<Node>),
    Like(Box<Node>, Vec<char>),
}

impl Node {
    pub(super) fn evaluate<'a>(&'a self, columns: &'a [ArrayRef], row: usize) -> Scalar<'a> {
        let truth = |value: Option<bool>| value.map_or(Scalar::Null, Scalar::Boolean);
        // One operand with the `decisive` value decides, even if others are null.
        let junction = |operands: &'a [Node], decisive: bool| {
            let mut result = Scalar::Boolean(!decisive);
            for operand in operands {
                match operand.evaluate(columns, row) {
                    Scalar::Boolean(value) if value == decisive => return Scalar::Boolean(decisive),
                    Scalar::Boolean(_) => {}
                    _ => result = Scalar::Null,
                }
            }
            result
        };
        match self {
            Self::Column(path) => cell(columns, path, row).unwrap_or(Scalar::Null),
            Self::Constant(Scalar::Text(text)) => Scalar::Text(Cow::Borrowed(text)),
            Self::Constant(value) => value.clone(),
            Self::Compare(operands, holds) => {
                let [left, right] = operands.each_ref().map(|operand| operand.evaluate(columns, row));
                truth(left.compare(&right).map(holds))
            }
            Self::And(operands) => junction(operands, false),
            Self::Or(operands) => junction(operands, true),
            Self::IsNull(operand) => Scalar::Boolean(operand.evaluate(columns, row) == Scalar::Null),
            Self::Not(operand) => match operand.evaluate(columns, row) {
                Scalar::Boolean(value) => Scalar::Boolean(!value),
                _ => Scalar::Null,
            },
            Self::Length(operand) => match operand.evaluate(columns, row) {
                Scalar::Text(text) => Scalar::Exact(text.chars().count() as i128, 0),
                _ => Scalar::Null,
            },
            Self::Like(operand, pattern) => match operand.evaluate(columns, row) {
                Scalar::Text(text) => Scalar::Boolean(is_like(&text, pattern)),
                _ => Scalar::Null,
            },
        }
    }
}

/// `None` if the value or an enclosing struct is null.
fn cell<'a>(columns: &'a [ArrayRef], path: &[usize], row: usize) -> Option<Scalar<'a>> {
    let (index, rest) = path.split_first()?;
    let array = columns.get(*index).filter(|array| array.is_valid(row))?;
    let integer = |value: i64| Scalar::Exact(value.into(), 0);
    Some(match array.data_type() {
        DataType::Struct(_) if !rest.is_empty() => cell(array.as_struct().columns(), rest, row)?,
        DataType::Boolean => Scalar::Boolean(array.as_boolean().value(row)),
        DataType::Int8 => integer(array.as_primitive::<Int8Type>().value(row).into()),
        DataType::Int16 => integer(array.as_primitive::<Int16Type>().value(row).into()),
        DataType::Int32 => integer(array.as_primitive::<Int32Type>().value(row).into()),
        DataType::Int64 => integer(array.as_primitive::<Int64Type>().value(row)),
        DataType::Float32 => Scalar::Float(array.as_primitive::<Float32Type>().value(row).into()),
        DataType::Float64 => Scalar::Float(array.as_primitive::<Float64Type>().value(row)),
        DataType::Decimal128(_, scale) => {
            Scalar::Exact(array.as_primitive::<Decimal128Type>().value(row), scale.unsigned_abs().into())
        }
        DataType::Utf8 => Scalar::Text(array.as_string::<i32>().value(row).into()),
        DataType::Date32 => Scalar::Time(i128::from(array.as_primitive::<Date32Type>().value(row)) * MICROS_PER_DAY),
        DataType::Timestamp(..) => {
            Scalar::Time(array.as_primitive_opt::<TimestampMicrosecondType>()?.value(row).into())
        }
        _ => Scalar::Other,
    })
}

/// After a mismatch, the last `%` takes one more character.
fn is_like(text: &str, mut pattern: &[char]) -> bool {
    let mut text = text.chars();
    let mut fallback = None;
    loop {
        if let ['%', rest @ ..] = pattern {
            pattern = rest;
            fallback = Some((rest, text.clone()));
            continue;
        }
        match (pattern, text.next()) {
            ([], None) => return true,
            ([wanted, rest @ ..], Some(found)) if *wanted == '_' || *wanted == found => pattern = rest,
            _ => {
                let Some((rest, start)) = &mut fallback else { return false };
                if start.next().is_none() {
                    return false;
                }
                pattern = rest;
                text = start.clone();
            }
        }
    }
}
