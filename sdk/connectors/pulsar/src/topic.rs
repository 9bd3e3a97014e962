//! Topic names.

use std::fmt;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ratified_runtime::Cause;

/// A persistent topic, or one partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Topic {
    /// `tenant/namespace`.
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Topic {
    /// Takes `name`, `tenant/namespace/name` or `persistent://tenant/namespace/name`.
    pub(crate) fn parse(text: &str) -> Result<Self, Cause> {
        if text.starts_with("non-persistent://") {
            return Err(Cause::new(format!(
                "{text:?} is not persistent, so it can lose messages; use a persistent topic"
            )));
        }
        let (namespace, name) =
            text.trim_start_matches("persistent://").rsplit_once('/').unwrap_or(("public/default", text));
        let is_valid = is_namespace(namespace) && !matches!(name, "" | "." | "..") && !name.contains(char::is_control);
        let invalid =
            || Cause::new(format!("invalid Pulsar topic {text:?}; use NAME or persistent://TENANT/NAMESPACE/NAME"));
        is_valid.then(|| Self { namespace: namespace.to_owned(), name: name.to_owned() }).ok_or_else(invalid)
    }

    /// The partitions of a topic that has this many. A topic with 0 is its own only partition.
    pub(crate) fn partitions(&self, count: u32) -> Vec<Self> {
        if count == 0 { vec![self.clone()] } else { (0..count as usize).map(|index| self.partition(index)).collect() }
    }

    pub(crate) fn partition(&self, index: usize) -> Self {
        Self { name: format!("{}-partition-{index}", self.name), ..self.clone() }
    }

    /// The topic that this partition belongs to, or this topic. Policies are set on it.
    pub(crate) fn whole(&self) -> Self {
        let parent = self.name.rsplit_once("-partition-").filter(|(_, index)| index.parse::<u32>().is_ok());
        Self { name: parent.map_or(&*self.name, |(name, _)| name).to_owned(), ..self.clone() }
    }

    pub(crate) fn path(&self) -> String {
        format!("persistent/{}", self.encoded())
    }

    /// `tenant/namespace/name` for a URL.
    pub(crate) fn encoded(&self) -> String {
        format!("{}/{}", self.namespace, utf8_percent_encode(&self.name, NON_ALPHANUMERIC))
    }
}

pub(crate) fn is_namespace(text: &str) -> bool {
    let is_level = |level: &str| {
        level.contains(|c: char| c != '.') && level.chars().all(|c| c.is_ascii_alphanumeric() || "-_=:.".contains(c))
    };
    text.split_once('/').is_some_and(|(tenant, namespace)| is_level(tenant) && is_level(namespace))
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "persistent://{}/{}", self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_level_of_an_admin_path() {
        assert_eq!(Topic::parse("a b?#").unwrap().path(), "persistent/public/default/a%20b%3F%23");
        assert_eq!(Topic::parse("persistent://t/n/a").unwrap().to_string(), "persistent://t/n/a");
        for name in ["", "..", "t/a", "t/../a", "t/n/", "t/n/a/b", "non-persistent://t/n/a", "a\n"] {
            assert!(Topic::parse(name).is_err(), "{name}");
        }
    }
}
