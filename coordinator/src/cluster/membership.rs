//! Keeps this node's member key in etcd. The key is attached to a lease, so it disappears when the node stops renewing.
//!
//! The lease only signals when other nodes may take over, and safety does not depend on it. A node whose lease has
//! expired may still own partitions. It learns of a takeover at its next write or ownership check.

use std::time::{Duration, Instant};

use ratified_cluster::{
    etcd::{EtcdError, LeaseId},
    machine::MachineError,
    membership::RegisterMember,
    schema::Member,
};

use super::context::NodeContext;

#[derive(Debug, thiserror::Error)]
pub(super) enum PollError {
    #[error("lease request failed: {0}")]
    Lease(#[from] EtcdError),
    #[error(transparent)]
    Txn(#[from] MachineError),
}

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The lease, and when its last confirmed grant or renewal was sent.
    lease: Option<(LeaseId, Instant)>,
    /// The value of the member key under that lease.
    registered: Option<Member>,
}

impl Membership {
    /// Renews the lease when due, or gets a new one if it has expired. Writes `member` to etcd if it has changed. After
    /// an error, the next call retries.
    pub(super) async fn renew(&mut self, context: &NodeContext, member: Member) -> Result<(), PollError> {
        // Abandon a lease whose renewals have gone unconfirmed for a whole TTL. They may still reach etcd, with only
        // the responses lost. They would then keep the lease alive, and prevent a takeover although this node
        // cannot serve.
        if self.lease.is_some_and(|(_, renewed_at)| renewed_at.elapsed() >= context.lease_ttl()) {
            tracing::warn!("no lease renewal was confirmed within lease_ttl_seconds; abandoning the lease");
            self.forget_lease();
        }
        // Renew once a quarter of the TTL has passed.
        if let Some((lease, renewed_at)) = self.lease
            && renewed_at.elapsed() >= context.lease_ttl() / 4
        {
            let sent_at = Instant::now();
            if context.gateway.renew_lease(lease).await? {
                self.lease = Some((lease, sent_at));
            } else {
                tracing::warn!("the etcd lease expired; rejoining the cluster");
                self.forget_lease();
            }
        }
        let lease = match self.lease {
            Some((lease, _)) => lease,
            None => {
                let sent_at = Instant::now();
                let lease = context.gateway.grant_lease(context.lease_ttl()).await?;
                self.lease = Some((lease, sent_at));
                lease
            }
        };
        // Write the member key if it is missing or out of date. `drive` runs that exchange with etcd, with retries.
        if self.registered.as_ref() != Some(&member) {
            let register = RegisterMember::new(&context.keys, context.node, &member, lease);
            if let Err(error) = context.gateway.drive(register, context.poll_timeout()).await {
                // etcd rejects the write if the lease has expired meanwhile, so the next call gets a new lease.
                self.forget_lease();
                return Err(error.into());
            }
            self.registered = Some(member);
        }
        Ok(())
    }

    /// Treats the lease as expired, so that the next [`Self::renew`] gets a new one and registers again.
    pub(super) fn forget_lease(&mut self) {
        self.lease = None;
        self.registered = None;
    }

    /// Revokes the lease, which removes the member key at once.
    pub(super) async fn leave(self, context: &NodeContext) {
        if let Some((lease, _)) = self.lease
            && let Err(error) = context.gateway.revoke_lease(lease).await
        {
            tracing::debug!(%error, "cannot revoke the lease; it will expire");
        }
    }
}

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the time between two polls of the cluster: a tenth of the lease's TTL, within bounds.
pub(super) fn poll_interval(lease_ttl: Duration) -> Duration {
    (lease_ttl / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_interval_is_a_tenth_of_the_lease_ttl_within_bounds() {
        let interval_ms = |seconds| poll_interval(Duration::from_secs(seconds)).as_millis();
        assert_eq!([interval_ms(1), interval_ms(5), interval_ms(60)], [200, 500, 1000]);
    }
}
