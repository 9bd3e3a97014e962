//! Finds a request's path in the route table (`routes.rs`), and decodes its path parameters.

use std::{borrow::Cow, sync::LazyLock};

use matchit::{Params, Router};
use percent_encoding::percent_decode_str;
use ratified_protocol::{Code, Problem};

use super::routes::{RESOURCES, Resource};
use crate::ui;

/// Maps a path to its index in [`RESOURCES`].
static ROUTER: LazyLock<Router<usize>> = LazyLock::new(|| {
    let mut router = Router::new();
    for (index, resource) in RESOURCES.iter().enumerate() {
        // This fails only if two paths conflict, which a test below rules out.
        let _ = router.insert(resource.path, index);
    }
    router
});

pub(super) struct RouteMatch<'a> {
    /// The resource's index in [`RESOURCES`].
    pub(super) index: usize,
    pub(super) resource: &'static Resource,
    path_params: Params<'static, 'a>,
}

impl<'a> RouteMatch<'a> {
    /// Returns `None` if the API has no such path.
    pub(super) fn find(path: &'a str) -> Option<Self> {
        let found = ROUTER.at(path).ok()?;
        Some(Self { index: *found.value, resource: RESOURCES.get(*found.value)?, path_params: found.params })
    }

    /// Returns the name and percent-decoded value of each placeholder, such as `{clientName}`.
    pub(super) fn path_params(&self) -> Result<Vec<(&'static str, Cow<'_, str>)>, Problem> {
        self.path_params.iter().map(|(name, value)| Ok((name, percent_decode(name, value)?))).collect()
    }
}

fn percent_decode<'a>(name: &str, value: &'a str) -> Result<Cow<'a, str>, Problem> {
    // Fast path: valid names and ids need no escaping.
    if !value.contains('%') {
        return Ok(Cow::Borrowed(value));
    }
    let not_utf8 = |_| Problem::new(Code::InvalidArgument, format!("path: Invalid URL: Invalid UTF-8 in `{name}`"));
    percent_decode_str(value).decode_utf8().map_err(not_utf8)
}

/// Returns the route labels of the HTTP metrics: each API path, then one label for all dashboard files.
///
/// The metrics count a request under a position in this list. For an API request, that is `RouteMatch::index`, because
/// the labels are in the order of the route table. For a dashboard file, it is `RESOURCES.len()`. The metrics append
/// one more label of their own, `none`, so a request that matches no path uses `route_labels().count()`.
pub(crate) fn route_labels() -> impl Iterator<Item = &'static str> {
    RESOURCES.iter().map(|resource| resource.path).chain([ui::PATH])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_paths_in_the_route_table_match() {
        for (index, resource) in RESOURCES.iter().enumerate() {
            // Removing the braces turns each placeholder into a value: `/v1/preserver/clientName`.
            let path = resource.path.replace(['{', '}'], "");
            assert_eq!(RouteMatch::find(&path).map(|found| found.index), Some(index), "{path}");
            assert!(RouteMatch::find(&format!("{path}/")).is_none(), "{path}/");
        }
        for path in ["", "/", "/v2", "/v1/clients/a", "*"] {
            assert!(RouteMatch::find(path).is_none(), "{path}");
        }
    }

    #[test]
    fn path_params_are_percent_decoded() {
        let params_of = |path| {
            let found = RouteMatch::find(path).unwrap();
            let params = found.path_params().map_err(|problem| problem.detail)?;
            Ok::<Vec<_>, String>(params.into_iter().map(|(name, value)| (name, value.into_owned())).collect())
        };
        let expected = Ok(vec![("clientName", "job.0".to_owned()), ("txnId", "+".to_owned())]);
        assert_eq!(params_of("/v1/clients/job%2e0/txns/+"), expected);
        assert_eq!(params_of("/v1/clients//open"), Ok(vec![("clientName", String::new())]));
        assert_eq!(
            params_of("/v1/clients/%ff/open"),
            Err("path: Invalid URL: Invalid UTF-8 in `clientName`".to_owned())
        );
    }
}
