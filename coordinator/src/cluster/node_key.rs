//! The secret with which a coordinator proves that it has forwarded a request itself.
//!
//! A node's id is a hash of its key. The members' ids are in etcd, so each node can check the others' keys, although no
//! key is stored or configured.

use std::fmt;

use axum::http::{HeaderName, HeaderValue};
use ratified_cluster::schema::NodeId;
use ring::digest::{SHA256, digest};
use uuid::{Builder, Uuid};

/// Carries the key in a forwarded request.
pub(crate) static NODE_KEY: HeaderName = HeaderName::from_static("ratified-node-key");

/// A random value that lasts as long as the process.
pub(crate) struct NodeKey(String);

impl NodeKey {
    pub(crate) fn generate() -> Self {
        Self(Uuid::new_v4().simple().to_string())
    }

    pub(crate) fn node_id(&self) -> NodeId {
        node_id_of(self.0.as_bytes())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id of the node that has the key in this header.
    pub(crate) fn sender_of(header: &HeaderValue) -> NodeId {
        node_id_of(header.as_bytes())
    }
}

/// Omits the secret.
impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeKey").field(&self.node_id()).finish()
    }
}

fn node_id_of(key: &[u8]) -> NodeId {
    // The hash has 32 bytes, so the default is never used.
    let bytes = digest(&SHA256, key).as_ref().first_chunk::<16>().copied().unwrap_or_default();
    NodeId::new(Builder::from_random_bytes(bytes).into_uuid())
}
