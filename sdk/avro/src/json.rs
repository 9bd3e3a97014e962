//! Checks plain JSON against a schema, which is what Pulsar's JSON schemas describe.

use serde_json::Value;

use super::{Problem, Schema, logical::Logical, schema::Node};

impl Schema {
    /// Checks that a JSON library can fill a class of this schema from the value. Unknown fields are allowed.
    ///
    /// # Errors
    /// The first value that does not fit.
    pub fn check_json(&self, value: &Value) -> Result<(), Problem> {
        self.check_node(self.root, value).map_err(Problem::shortened)
    }

    fn check_node(&self, index: usize, value: &Value) -> Result<(), Problem> {
        let node = self.node(index)?;
        let fits = match (node, value) {
            (Node::Union(branches), _) => branches.iter().any(|branch| self.check_node(*branch, value).is_ok()),
            (Node::Null, _) | (_, Value::Null) => *node == Node::Null && value.is_null(),
            (Node::Record(_, fields), Value::Object(members)) => {
                return fields.iter().try_for_each(|field| {
                    let absent = field.default.is_none().then_some(&Value::Null);
                    let checked = members.get(&field.name).or(absent).map(|value| self.check_node(field.node, value));
                    checked.unwrap_or(Ok(())).map_err(|problem| problem.in_field(&field.name))
                });
            }
            // Java describes a class with a form of its own, such as `Date`, as an empty record.
            (Node::Record(_, fields), _) => fields.is_empty(),
            (Node::Array(item), Value::Array(items)) => {
                return items.iter().try_for_each(|one| self.check_node(*item, one));
            }
            (Node::Map(item), Value::Object(members)) => {
                return members.values().try_for_each(|one| self.check_node(*item, one));
            }
            (Node::Integer(integer), _) if integer.logical == Logical::None => {
                value.as_i64().is_some_and(|number| integer.is_long || i32::try_from(number).is_ok())
            }
            (Node::Enum(_, symbols), Value::String(text)) => symbols.all.contains(text),
            (Node::Integer(_) | Node::Bytes(..), _)
            | (Node::Boolean, Value::Bool(_))
            | (Node::Float | Node::Double, Value::Number(_))
            | (Node::String(_), Value::String(_)) => true,
            _ => false,
        };
        let unfit = || Problem::invalid(format_args!("the schema's {node} cannot hold {:.100}", value.to_string()));
        fits.then_some(()).ok_or_else(unfit)
    }
}
