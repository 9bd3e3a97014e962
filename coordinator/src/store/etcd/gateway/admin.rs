//! Lease and maintenance calls.

use std::time::Duration;

use ratified_cluster::etcd::{EtcdError, LeaseId, Revision};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};

use super::Gateway;
use crate::{config::Endpoint, store::etcd::wire::Int64};

/// The size of a member's database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DbSize {
    /// The file size in bytes, which etcd compares with its quota.
    pub total: u64,
    /// The bytes in use. Defragmentation frees the rest.
    pub in_use: u64,
}

/// A member's response to `maintenance/status`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct MemberStatus {
    db_size: Int64,
    db_size_in_use: Int64,
    errors: Vec<String>,
}

impl MemberStatus {
    pub(crate) fn size(&self) -> DbSize {
        DbSize { total: self.db_size.as_u64(), in_use: self.db_size_in_use.as_u64() }
    }

    /// An active alarm, such as `NOSPACE`.
    pub(crate) fn alarm(&self) -> Option<&str> {
        self.errors.iter().find_map(|error| Some(error.split_once("alarm:")?.1.trim()))
    }
}

impl Gateway {
    /// Creates a lease that expires after `ttl` unless it is renewed.
    ///
    /// # Errors
    /// The request failed. A lease that it may have created expires unused.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, EtcdError> {
        #[derive(Deserialize)]
        struct Granted {
            #[serde(rename = "ID")]
            id: Int64,
        }
        let granted: Granted = self.call("lease/grant", json!({"TTL": Int64::from(ttl.as_secs())})).await?;
        Ok(LeaseId(granted.id.0))
    }

    /// Renews a lease. Returns `false` if it had expired.
    ///
    /// # Errors
    /// The lease may or may not have been renewed.
    pub async fn renew_lease(&self, lease: LeaseId) -> Result<bool, EtcdError> {
        #[derive(Deserialize)]
        struct Renewed {
            result: Left,
        }
        #[derive(Deserialize)]
        struct Left {
            #[serde(rename = "TTL", default)]
            ttl: Int64,
        }
        let renewed: Renewed = self.call("lease/keepalive", json!({"ID": Int64(lease.0)})).await?;
        Ok(renewed.result.ttl.0 > 0)
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// The lease had expired, or the request failed and it will expire.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), EtcdError> {
        self.call::<IgnoredAny>("lease/revoke", json!({"ID": Int64(lease.0)})).await.map(drop)
    }

    /// Compacts etcd's history up to this revision.
    ///
    /// # Errors
    /// It was already compacted, the user lacks the permission, or the request failed.
    pub async fn compact(&self, before: Revision) -> Result<(), EtcdError> {
        let turn = self.current_cursor();
        // No compare guards a compaction, so it must not reach another cluster.
        self.pin.verify(self.member(turn)?).await.inspect_err(|_| self.fail_over_from(turn))?;
        self.call_at::<IgnoredAny>(turn, "kv/compaction", json!({"revision": Int64::from(before.0)})).await.map(drop)
    }

    /// The database size of the member currently in use.
    ///
    /// # Errors
    /// The user lacks the permission, or the request failed.
    pub async fn db_size(&self) -> Result<DbSize, EtcdError> {
        Ok(self.call::<MemberStatus>("maintenance/status", json!({})).await?.size())
    }

    /// The status of every endpoint. This also readmits an endpoint that has rejoined the cluster.
    pub(crate) async fn member_statuses(&self) -> Vec<(Endpoint, Result<MemberStatus, EtcdError>)> {
        self.call_all_members(|member| {
            let pin = self.pin.clone();
            async move { Ok(member.parse(&pin.request(&member, "maintenance/status", "{}".into()).await?)?) }
        })
        .await
    }

    /// The number of members in the etcd cluster.
    pub(crate) async fn member_count(&self) -> Result<usize, EtcdError> {
        #[derive(Deserialize)]
        struct List {
            members: Vec<IgnoredAny>,
        }
        Ok(self.call::<List>("cluster/member/list", json!({})).await?.members.len())
    }

    async fn call<T: DeserializeOwned>(&self, path: &str, request: Value) -> Result<T, EtcdError> {
        self.call_at(self.current_cursor(), path, request).await
    }

    /// One attempt. After an error, the next request goes to the next member.
    async fn call_at<T: DeserializeOwned>(&self, turn: usize, path: &str, request: Value) -> Result<T, EtcdError> {
        let member = self.member(turn)?;
        let body = self.pin.request(member, path, request.to_string().into()).await;
        body.and_then(|body| Ok(member.parse(&body)?)).inspect_err(|fault| {
            if !fault.is_denied() {
                self.fail_over_from(turn);
            }
        })
    }
}
