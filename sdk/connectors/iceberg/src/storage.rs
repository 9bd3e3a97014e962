//! Translates Iceberg's storage properties to `object_store` options.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use object_store::aws::AmazonS3ConfigKey;
use ratified_lake::Storage;
use ratified_protocol::looks_like_url;
use ratified_runtime::SinkError;
use serde::Deserialize;

use crate::properties::Properties;

/// Options of the S3 client. A later entry overrides an earlier one.
pub(crate) type Options = Vec<(String, String)>;

const SETTINGS: [(&str, &str); 3] =
    [("s3.endpoint", "aws_endpoint"), ("client.region", "aws_region"), ("s3.region", "aws_region")];
const CREDENTIALS: [(&str, &str); 3] = [
    ("s3.access-key-id", "aws_access_key_id"),
    ("s3.secret-access-key", "aws_secret_access_key"),
    ("s3.session-token", "aws_session_token"),
];

pub(crate) fn is_property(key: &str) -> bool {
    key.starts_with("s3.sse.") || SETTINGS.iter().chain(&CREDENTIALS).any(|(property, _)| *property == key)
}

pub(crate) fn has_own_key(user: &Properties, explicit: &Options) -> bool {
    let is_key = |(key, _): &(String, String)| matches!(key.parse(), Ok(AmazonS3ConfigKey::AccessKeyId));
    user.contains_key("s3.access-key-id") || explicit.iter().any(is_key)
}

/// Combines the catalog's properties, the user's properties and the user's options, in ascending precedence.
pub(crate) fn options(mut catalog: Properties, user: &Properties, explicit: &Options) -> Result<Options, SinkError> {
    if has_own_key(user, explicit) {
        // The catalog's session token is invalid with another key.
        catalog.retain(|key, _| CREDENTIALS.iter().all(|(property, _)| property != key));
    }
    Ok([translate(&catalog)?, translate(user)?, explicit.clone()].concat())
}

fn translate(properties: &Properties) -> Result<Options, SinkError> {
    let get = |key: &str| properties.get(key).map(String::as_str);
    let mut options: Vec<_> = SETTINGS.iter().chain(&CREDENTIALS).map(|(from, to)| (*to, get(from))).collect();
    let (encryption, key_option) = match get("s3.sse.type").unwrap_or("none").to_ascii_lowercase().as_str() {
        "none" => (None, None),
        "s3" => (Some("AES256"), None),
        "kms" => (Some("aws:kms"), Some("aws_sse_kms_key_id")),
        "dsse-kms" => (Some("aws:kms:dsse"), Some("aws_sse_kms_key_id")),
        other => {
            return Err(SinkError::unusable(format!("s3.sse.type {other:?} is unsupported; use s3, kms or dsse-kms")));
        }
    };
    options.push(("aws_server_side_encryption", encryption));
    options.extend(key_option.map(|option| (option, get("s3.sse.key"))));
    Ok(options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))).collect())
}

/// Opens an Iceberg location. Unlike a URL, a location is literal text without percent-encoding.
fn open(location: &str, options: &Options) -> Result<Storage, SinkError> {
    let path = ["file://", "file:", ""].into_iter().find_map(|scheme| location.strip_prefix(scheme));
    match path.filter(|path| path.starts_with('/')) {
        Some(path) => Storage::open(path, &[]),
        None if looks_like_url(location) => {
            Storage::open(&location.replace('%', "%25").replace('#', "%23").replace('?', "%3F"), options)
        }
        None => Err(SinkError::unusable(format!(
            "the table location {location:?} is relative; give the catalog an absolute warehouse path"
        ))),
    }
}

/// Credentials that the catalog vends for the locations under a prefix.
#[derive(Deserialize)]
pub(crate) struct Vended {
    prefix: String,
    config: Properties,
}

/// The table's, its data's and its metadata's directories may each need a client.
const CACHED_CLIENTS: usize = 8;

/// Keeps clients and their connections until the catalog returns new credentials.
#[derive(Default)]
pub(crate) struct StorageCache {
    clients: Mutex<Vec<(String, Options, Storage)>>,
    /// The manifest list that this process wrote last, by location. The next append usually extends it.
    list: Mutex<(String, Bytes)>,
}

impl StorageCache {
    pub(crate) fn keep_list(&self, location: &str, bytes: Bytes) {
        *self.list.lock().unwrap_or_else(PoisonError::into_inner) = (location.to_owned(), bytes);
    }

    pub(crate) fn own_list(&self, location: &str) -> Option<Bytes> {
        let list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        (list.0 == location).then(|| list.1.clone())
    }
}

/// The settings and credentials for a table's files, as of one response of the catalog.
pub(crate) struct Access {
    pub(crate) catalog: Properties,
    pub(crate) vended: Vec<Vended>,
    pub(crate) user: Properties,
    pub(crate) explicit: Options,
    pub(crate) cache: Arc<StorageCache>,
}

impl Access {
    /// Opens a directory with the credentials of the longest matching prefix.
    pub(crate) fn open(&self, directory: &str) -> Result<Storage, SinkError> {
        let inside = format!("{directory}/");
        let vended =
            self.vended.iter().filter(|each| inside.starts_with(&each.prefix)).max_by_key(|each| each.prefix.len());
        let mut catalog = self.catalog.clone();
        catalog.extend(vended.into_iter().flat_map(|vended| vended.config.clone()));
        let is_temporary = catalog.contains_key("s3.session-token") && !has_own_key(&self.user, &self.explicit);
        let options = options(catalog, &self.user, &self.explicit)?;
        let mut cached = self.cache.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((.., storage)) = cached.iter().find(|(at, with, _)| at == directory && *with == options) {
            return Ok(storage.clone());
        }
        let storage = open(directory, &options)?;
        // `vended` tells the client that its credentials expire, and that each load of the table renews them.
        let storage = if is_temporary { storage.vended()? } else { storage };
        cached.retain(|(at, ..)| at != directory);
        cached.insert(0, (directory.to_owned(), options, storage.clone()));
        cached.truncate(CACHED_CLIENTS);
        Ok(storage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties<const N: usize>(pairs: [(&str, &str); N]) -> Properties {
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn the_users_key_replaces_all_vended_credentials() {
        let vended = properties([("s3.access-key-id", "a"), ("s3.session-token", "t"), ("s3.sse.type", "s3")]);
        let combined = |user| Properties::from_iter(options(vended.clone(), &user, &Vec::new()).unwrap());
        assert_eq!(combined(properties([]))["aws_session_token"], "t");
        assert_eq!(
            combined(properties([("s3.access-key-id", "b")])),
            properties([("aws_access_key_id", "b"), ("aws_server_side_encryption", "AES256")])
        );
    }
}
