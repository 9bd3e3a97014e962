//! Adds the columns of a file's path to its JSON objects.

use std::{borrow::Cow, collections::BTreeMap};

use ratified_runtime::value::from_json;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use crate::records::path_columns::AddedColumn;

pub(crate) struct JsonColumns(Vec<Member>);

struct Member {
    column: AddedColumn,
    /// The name as JSON.
    key: String,
    value: String,
}

impl JsonColumns {
    /// A value is added as a string or null. If its field rejects strings, it is added as a number or a boolean.
    pub(crate) fn new(columns: &[AddedColumn], rejects_string: impl Fn(&str) -> bool) -> Self {
        let member = |column: &AddedColumn| {
            let bare = column.value.as_deref().and_then(bare).filter(|_| rejects_string(&column.name));
            Member {
                key: Value::from(column.name.as_str()).to_string(),
                value: bare.unwrap_or_else(|| Value::from(column.value.as_deref()).to_string()),
                column: column.clone(),
            }
        };
        Self(columns.iter().map(member).collect())
    }

    /// Tests each field of `T` with a string. That works since serde reports a wrong type before any missing field.
    pub(crate) fn for_type<T: DeserializeOwned>(columns: &[AddedColumn]) -> Self {
        Self::new(columns, |name| {
            let probe = from_json::<T>(&serde_json::json!({name: "1"}).to_string());
            probe.is_err_and(|error| error.to_string().starts_with("invalid type: string"))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Anything but an object stays as it is.
    #[inline]
    pub(crate) fn add_to<'a>(&self, line: &'a str) -> Result<Cow<'a, str>, String> {
        if self.is_empty() || !line.trim_ascii_start().starts_with('{') {
            return Ok(line.into());
        }
        let Some(open) = line.trim_ascii_end().strip_suffix('}') else { return Ok(line.into()) };
        // The object is parsed only if it may have one of the keys, possibly escaped.
        let may_have = line.contains("\\u") || self.0.iter().any(|member| line.contains(&member.key));
        let own: BTreeMap<String, IgnoredAny> =
            if may_have { serde_json::from_str(line).unwrap_or_default() } else { BTreeMap::new() };
        let mut object = open.trim_ascii_end().to_owned();
        for Member { column, key, value } in &self.0 {
            if !own.contains_key(&column.name) {
                object.extend([if object.ends_with('{') { "" } else { "," }, key, ":", value]);
            } else if !column.is_partition {
                return Err(column.conflict());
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
