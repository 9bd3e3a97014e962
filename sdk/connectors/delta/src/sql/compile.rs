//! Compiles the SQL of a CHECK constraint to a [`Node`]: resolves its columns and checks its types. An error says what
//! cannot be evaluated.

use std::cmp::Ordering;

use arrow_schema::{DataType, Field, Fields};
use sqlparser::ast::{BinaryOperator, Expr, Ident, InTarget, UnaryOperator};

use super::{
    literal::{arguments_of, coerce, constant},
    node::{Kind, MICROS_PER_DAY, Node, Scalar},
};

const LENGTH_FUNCTIONS: &[&str] = &["length", "len", "char_length", "character_length"];

pub(super) fn condition(expression: &Expr, columns: &Fields) -> Result<Node, String> {
    Compiler { columns }.of_kind(expression, Kind::Boolean)
}

#[derive(Clone, Copy)]
struct Compiler<'a> {
    columns: &'a Fields,
}

impl<'a> Compiler<'a> {
    fn of_kind(self, expression: &Expr, wanted: Kind) -> Result<Node, String> {
        expect(self.value(expression)?, wanted, expression)
    }

    fn value(self, expression: &Expr) -> Result<(Node, Kind), String> {
        if let Some((path, kind)) = self.column(expression)? {
            return Ok((Node::Column(path), Kind::of(kind)));
        }
        if let Some(value) = constant(expression) {
            return Ok((Node::Constant(value.clone()), value.kind()));
        }
        match expression {
            Expr::Nested(inner) => self.value(inner),
            Expr::Function(function) if let Some([text]) = arguments_of(function, LENGTH_FUNCTIONS) => {
                Ok((Node::Length(self.of_kind(text, Kind::Text)?.into()), Kind::Number))
            }
            _ => self.predicate(expression).map(|node| (node, Kind::Boolean)),
        }
    }

    fn predicate(self, expression: &Expr) -> Result<Node, String> {
        let not_if = |negated: bool, node: Node| if negated { Node::Not(node.into()) } else { node };
        let is_null = |operand: &Expr| self.value(operand).map(|(node, _)| Node::IsNull(node.into()));
        let unsupported = || format!("`{expression}` cannot be evaluated");
        Ok(match expression {
            Expr::BinaryOp { op: op @ BinaryOperator::And, .. } => Node::And(self.operands(expression, op)?),
            Expr::BinaryOp { op: op @ BinaryOperator::Or, .. } => Node::Or(self.operands(expression, op)?),
            Expr::BinaryOp { left, op, right } => self.compare(left, comparison(op).ok_or_else(unsupported)?, right)?,
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => not_if(true, self.of_kind(expr, Kind::Boolean)?),
            Expr::IsNull(operand) => is_null(operand)?,
            Expr::IsNotNull(operand) => not_if(true, is_null(operand)?),
            Expr::Between { expr, negated, low, high } => {
                let bounds = [self.compare(expr, Ordering::is_ge, low)?, self.compare(expr, Ordering::is_le, high)?];
                not_if(*negated, Node::And(bounds.into()))
            }
            Expr::In { expr, target: InTarget::List(items), negated, .. } => {
                let matches = items.iter().map(|item| self.compare(expr, Ordering::is_eq, item));
                not_if(*negated, Node::Or(matches.collect::<Result<_, _>>()?))
            }
            Expr::Like { negated, any: false, expr, pattern, escape_char: None } => {
                let (Node::Constant(Scalar::Text(pattern)), _) = self.value(pattern)? else {
                    return Err(unsupported());
                };
                not_if(*negated, Node::Like(self.of_kind(expr, Kind::Text)?.into(), pattern.chars().collect()))
            }
            _ => return Err(unsupported()),
        })
    }

    /// Flattens a chain of one operator, which `deltalake` makes of a long IN list.
    fn operands(self, mut rest: &Expr, operator: &BinaryOperator) -> Result<Vec<Node>, String> {
        let mut operands = Vec::new();
        while let Expr::BinaryOp { left, op, right } = rest
            && op == operator
        {
            operands.push(self.of_kind(right, Kind::Boolean)?);
            rest = left;
        }
        operands.push(self.of_kind(rest, Kind::Boolean)?);
        Ok(operands)
    }

    fn compare(self, left: &Expr, holds: fn(Ordering) -> bool, right: &Expr) -> Result<Node, String> {
        let a = self.value(left)?;
        let b = self.value(right)?;
        for (column, (other, _)) in [(left, &b), (right, &a)] {
            if let (Some((_, kind)), Node::Constant(value)) = (self.column(column)?, other)
                && may_be_narrowed(value, kind)
            {
                return Err(format!("engines differ in how they compare `{left}` with `{right}`"));
            }
        }
        // A constant takes the kind of the other side.
        let kind = if matches!(a.0, Node::Constant(_)) { b.1 } else { a.1 };
        Ok(Node::Compare([expect(a, kind, left)?, expect(b, kind, right)?].into(), holds))
    }

    fn column(self, expression: &Expr) -> Result<Option<(Vec<usize>, &'a DataType)>, String> {
        let Some(names) = column_names(expression) else { return Ok(None) };
        let found = find_column(self.columns, &names);
        // Double quotes enclose a string in Spark. `deltalake` uses them for a column, but only if its name needs them.
        if let [name] = &names[..]
            && name.quote_style == Some('"')
        {
            if found.as_ref().is_none_or(|(_, field)| *field.name() != name.value) {
                return Ok(None);
            }
            if name.value.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_') {
                return Err(format!("`{expression}` may be a string or a column"));
            }
        }
        let (path, field) = found.ok_or_else(|| format!("`{expression}` is not a column"))?;
        Ok(Some((path, field.data_type())))
    }
}

/// The indexes that lead through structs to the field with this path, ignoring case.
fn find_column<'a>(fields: &'a Fields, names: &[Ident]) -> Option<(Vec<usize>, &'a Field)> {
    let (name, rest) = names.split_first()?;
    let name = name.value.to_lowercase();
    let (index, field) = fields.iter().enumerate().find(|(_, field)| field.name().to_lowercase() == name)?;
    if rest.is_empty() {
        return Some((vec![index], field));
    }
    let DataType::Struct(children) = field.data_type() else { return None };
    find_column(children, rest).map(|(path, leaf)| ([vec![index], path].concat(), leaf))
}

/// Whether some engines change the constant by casting it to the column's type.
fn may_be_narrowed(value: &Scalar<'static>, column: &DataType) -> bool {
    match (value, column) {
        (Scalar::Text(_), DataType::Date32) => {
            matches!(coerce(value.clone(), Kind::Time), Some(Scalar::Time(micros)) if micros % MICROS_PER_DAY != 0)
        }
        (Scalar::Exact(units, 0), DataType::Float32) => *units as f32 as i128 != *units, // An integer.
        _ => false,
    }
}

/// Fails unless the value has this kind, or is a constant that converts to it.
fn expect(compiled: (Node, Kind), wanted: Kind, expression: &Expr) -> Result<Node, String> {
    match compiled {
        (Node::Constant(value), _) => coerce(value, wanted).map(Node::Constant),
        (node, kind) => (kind == wanted && kind != Kind::Other).then_some(node),
    }
    .ok_or_else(|| format!("`{expression}` has an unexpected type"))
}

fn column_names(expression: &Expr) -> Option<Vec<Ident>> {
    match expression {
        Expr::Identifier(name) => Some(vec![name.clone()]),
        Expr::CompoundIdentifier(names) => Some(names.clone()),
        Expr::Function(function) => {
            let [parent, child] = arguments_of(function, &["get_field"])?;
            let Scalar::Text(child) = constant(child)? else { return None };
            Some([column_names(parent)?, vec![Ident::new(child)]].concat())
        }
        _ => None,
    }
}

fn comparison(operator: &BinaryOperator) -> Option<fn(Ordering) -> bool> {
    Some(match operator {
        BinaryOperator::Eq => Ordering::is_eq,
        BinaryOperator::NotEq => Ordering::is_ne,
        BinaryOperator::Lt => Ordering::is_lt,
        BinaryOperator::LtEq => Ordering::is_le,
        BinaryOperator::Gt => Ordering::is_gt,
        BinaryOperator::GtEq => Ordering::is_ge,
        _ => return None,
    })
}
