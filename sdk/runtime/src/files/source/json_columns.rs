//! Adds the columns of a file's path to its JSON objects.

use std::{borrow::Cow, collections::BTreeMap};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::path_columns::AddedColumn;
use crate::value::from_json;

pub(super) struct JsonColumns(Vec<Member>);

struct Member {
    column: AddedColumn,
    /// The name as JSON.
    key: String,
    value: String,
}

impl JsonColumns {
    /// Each value is a string or null.
    pub(super) fn new(columns: Vec<AddedColumn>) -> Self {
        let member = |column: AddedColumn| Member {
            key: Value::from(column.name.as_str()).to_string(),
            value: Value::from(column.value.as_deref()).to_string(),
            column,
        };
        Self(columns.into_iter().map(member).collect())
    }

    /// Writes a value as a number or a boolean if the field of `T` takes no string.
    pub(super) fn for_type<T: DeserializeOwned>(mut self) -> Self {
        for Member { column, key, value } in &mut self.0 {
            let Some(bare) = column.value.as_deref().and_then(bare) else { continue };
            let error = from_json::<T>(&format!("{{{key}:{value}}}")).err().map(|error| error.to_string());
            if error.is_some_and(|error| error.starts_with("invalid type: string")) {
                *value = bare;
            }
        }
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Anything but an object stays as it is.
    #[inline]
    pub(super) fn add_to<'a>(&self, line: &'a str) -> Result<Cow<'a, str>, String> {
        let object = Some(line).filter(|line| !self.is_empty() && line.trim_ascii_start().starts_with('{'));
        let Some(open) = object.and_then(|object| object.trim_ascii_end().strip_suffix('}')) else {
            return Ok(line.into());
        };
        let may_have = line.contains("\\u") || self.0.iter().any(|member| line.contains(&member.key));
        let own: BTreeMap<String, IgnoredAny> =
            may_have.then(|| serde_json::from_str(line).ok()).flatten().unwrap_or_default();
        let mut object = open.trim_ascii_end().to_owned();
        for Member { column, key, value } in &self.0 {
            match own.contains_key(&column.name) {
                true if column.is_partition => {}
                true => return Err(column.conflict()),
                false => object.extend([if object.ends_with('{') { "" } else { "," }, key, ":", value]),
            }
        }
        Ok((object + "}").into())
    }
}

/// A number or a boolean as JSON. A folder may pad an integer, as in `month=03`.
fn bare(text: &str) -> Option<String> {
    let is_json = || matches!(serde_json::from_str(text), Ok(Value::Bool(_) | Value::Number(_)));
    text.parse::<i128>().ok().map(|number| number.to_string()).or_else(|| is_json().then(|| text.to_owned()))
}
