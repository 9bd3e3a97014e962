//! Which resource a path is, and what it names.

use std::{borrow::Cow, sync::LazyLock};

use matchit::{Params, Router};
use percent_encoding::percent_decode_str;
use ratified_protocol::{Code, Problem};

use super::routes::{RESOURCES, Resource};
use crate::ui;

/// The places of the resources in their table.
static PATHS: LazyLock<Router<usize>> = LazyLock::new(|| {
    let mut paths = Router::new();
    for (at, resource) in RESOURCES.iter().enumerate() {
        // Refused only where two of them would be one path, which a test looks for.
        let _ = paths.insert(resource.path, at);
    }
    paths
});

/// A path that there is.
pub(super) struct RouteMatch<'a> {
    /// Its place in the table.
    pub(super) index: usize,
    pub(super) resource: &'static Resource,
    path_params: Params<'static, 'a>,
}

impl<'a> RouteMatch<'a> {
    /// Looks for a path.
    pub(super) fn find(path: &'a str) -> Option<Self> {
        let found = PATHS.at(path).ok()?;
        Some(Self { index: *found.value, resource: RESOURCES.get(*found.value)?, path_params: found.params })
    }

    /// What stands in the places of the path that have a name.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it is no text.
    pub(super) fn path_params(&self) -> Result<Vec<(&'static str, Cow<'_, str>)>, Problem> {
        self.path_params.iter().map(|(name, value)| Ok((name, decode(name, value)?))).collect()
    }
}

fn decode<'a>(name: &str, value: &'a str) -> Result<Cow<'a, str>, Problem> {
    // Names and ids have nothing to decode.
    if !value.contains('%') {
        return Ok(Cow::Borrowed(value));
    }
    let refused = |_| Problem::new(Code::InvalidArgument, format!("path: Invalid URL: Invalid UTF-8 in `{name}`"));
    percent_decode_str(value).decode_utf8().map_err(refused)
}

/// The paths of the interface, as they are counted by; the files of the dashboard are one.
pub(crate) fn route_labels() -> impl Iterator<Item = &'static str> {
    RESOURCES.iter().map(|resource| resource.path).chain([ui::PATH])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_of_the_table_is_found_and_nothing_else() {
        for (at, resource) in RESOURCES.iter().enumerate() {
            let path = resource.path.replace(['{', '}'], "");
            assert_eq!(RouteMatch::find(&path).map(|found| found.index), Some(at), "{path}");
            assert!(RouteMatch::find(&format!("{path}/")).is_none(), "{path}/");
        }
        for path in ["", "/", "/v2", "/v1/clients/a", "*"] {
            assert!(RouteMatch::find(path).is_none(), "{path}");
        }
    }

    #[test]
    fn names_are_read_as_they_were_meant() {
        let names = |path| {
            let found = RouteMatch::find(path).unwrap();
            let named = found.path_params().map_err(|problem| problem.detail)?;
            Ok::<Vec<_>, String>(named.into_iter().map(|(name, value)| (name, value.into_owned())).collect())
        };
        let named = Ok(vec![("clientName", "job.0".to_owned()), ("txnId", "+".to_owned())]);
        assert_eq!(names("/v1/clients/job%2e0/txns/+"), named);
        assert_eq!(names("/v1/clients//open"), Ok(vec![("clientName", String::new())]));
        assert_eq!(names("/v1/clients/%ff/open"), Err("path: Invalid URL: Invalid UTF-8 in `clientName`".to_owned()));
    }
}
