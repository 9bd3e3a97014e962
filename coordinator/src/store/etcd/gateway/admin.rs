//! The etcd calls other than transactions: leases, history compaction and member status. None of them is retried here.
//!
//! Each call goes to one etcd member, which a `cursor` (an index into the list of members) selects. Calls go through
//! `self.pin`, which holds the ID of the etcd cluster in use and rejects responses from any other cluster.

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

    /// Returns an active alarm, such as `NOSPACE`.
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
        // etcd returns the seconds that are left on the lease, and none for an expired lease.
        Ok(renewed.result.ttl.0 > 0)
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// The lease had expired, or the request failed and it will expire.
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), EtcdError> {
        self.call::<IgnoredAny>("lease/revoke", json!({"ID": Int64(lease.0)})).await.map(drop)
    }

    /// Compacts etcd's history up to `revision`.
    ///
    /// # Errors
    /// It was already compacted, the user lacks the permission, or the request failed.
    pub async fn compact(&self, revision: Revision) -> Result<(), EtcdError> {
        let cursor = self.current_cursor();
        // Unlike a write, a compaction has no compare to stop it on the wrong cluster, so verify the member first.
        self.pin.verify(self.member(cursor)?).await.inspect_err(|_| self.fail_over_from(cursor))?;
        let request = json!({"revision": Int64::from(revision.0)});
        self.call_at::<IgnoredAny>(cursor, "kv/compaction", request).await.map(drop)
    }

    /// Returns the database size of the member that is currently in use.
    ///
    /// # Errors
    /// The user lacks the permission, or the request failed.
    pub async fn db_size(&self) -> Result<DbSize, EtcdError> {
        Ok(self.call::<MemberStatus>("maintenance/status", json!({})).await?.size())
    }

    /// Requests the status of every endpoint. As a side effect, an endpoint that was skipped for belonging to another
    /// cluster becomes usable again if it has rejoined this one.
    pub(crate) async fn member_statuses(&self) -> Vec<(Endpoint, Result<MemberStatus, EtcdError>)> {
        self.call_all_members(|member| {
            let pin = self.pin.clone();
            async move {
                let body = pin.request(&member, "maintenance/status", "{}".into()).await?;
                Ok(member.parse(&body)?)
            }
        })
        .await
    }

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

    /// Makes one attempt on the member at `cursor`. After an error, later requests go to the next member, unless the
    /// error is a missing permission, which every member would report.
    async fn call_at<T: DeserializeOwned>(&self, cursor: usize, path: &str, request: Value) -> Result<T, EtcdError> {
        let member = self.member(cursor)?;
        let body = self.pin.request(member, path, request.to_string().into()).await;
        body.and_then(|body| Ok(member.parse(&body)?)).inspect_err(|error| {
            if !error.is_denied() {
                self.fail_over_from(cursor);
            }
        })
    }
}
