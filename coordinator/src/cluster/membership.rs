//! That a node lives, as the others see it: a key that a lease takes away.

use std::time::{Duration, Instant};

use ratified_cluster::{
    etcd::{EtcdError, LeaseId},
    machine::MachineError,
    membership::RegisterMember,
    schema::Member,
};

use super::context::NodeContext;

/// A failed step of the periodic exchange with etcd.
#[derive(Debug, thiserror::Error)]
pub(super) enum PollError {
    #[error("lease request failed: {0}")]
    Lease(#[from] EtcdError),
    #[error(transparent)]
    Txn(#[from] MachineError),
}

/// The lease of this node, and what it has said of itself. No rule rests on either: who has lost its lease may still own
/// partitions, and finds out by the next write or proof.
#[derive(Debug, Default)]
pub(super) struct Membership {
    lease: Option<(LeaseId, Instant)>,
    said: Option<Member>,
}

impl Membership {
    /// Renews the lease when it is time, takes a new one if it is gone, and says what has not been said.
    ///
    /// # Errors
    /// etcd did not answer, or refuses. The next call goes on.
    pub(super) async fn renew(&mut self, site: &NodeContext, member: Member) -> Result<(), PollError> {
        // Where only the answers are lost, asking would keep the lease alive, and the others from taking over.
        if self.lease.is_some_and(|(_, renewed)| renewed.elapsed() >= site.lease_ttl()) {
            tracing::warn!("no lease renewal was confirmed within lease_ttl_seconds; abandoning the lease");
            self.forget_lease();
        }
        if let Some((lease, renewed)) = self.lease
            && renewed.elapsed() >= site.lease_ttl() / 4
        {
            let began = Instant::now();
            if site.gateway.renew_lease(lease).await? {
                self.lease = Some((lease, began));
            } else {
                tracing::warn!("the etcd lease expired; rejoining the cluster");
                self.forget_lease();
            }
        }
        let lease = match self.lease {
            Some((lease, _)) => lease,
            None => {
                let began = Instant::now();
                let lease = site.gateway.grant_lease(site.lease_ttl()).await?;
                self.lease = Some((lease, began));
                lease
            }
        };
        if self.said.as_ref() != Some(&member) {
            let announcing = RegisterMember::new(&site.keys, site.node, &member, lease);
            let announced = site.gateway.drive(announcing, site.poll_timeout()).await;
            // It is refused if the lease has run out meanwhile.
            announced.inspect_err(|_| self.forget_lease())?;
            self.said = Some(member);
        }
        Ok(())
    }

    /// The lease is gone, as far as is known.
    pub(super) fn forget_lease(&mut self) {
        (self.lease, self.said) = (None, None);
    }

    /// This node lives no more.
    pub(super) async fn leave(self, site: &NodeContext) {
        if let Some((lease, _)) = self.lease
            && let Err(error) = site.gateway.revoke_lease(lease).await
        {
            tracing::debug!(%error, "cannot revoke the lease; it will expire");
        }
    }
}

/// Shortest time between two looks at the cluster.
const SHORTEST_POLL: Duration = Duration::from_millis(200);
/// The longest.
const LONGEST_POLL: Duration = Duration::from_secs(1);

/// How often a node looks, given how long its lease lives.
pub(super) fn poll_interval(lease_ttl: Duration) -> Duration {
    (lease_ttl / 10).clamp(SHORTEST_POLL, LONGEST_POLL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_looks_ten_times_in_the_life_of_its_lease_within_bounds() {
        let every = |seconds| poll_interval(Duration::from_secs(seconds)).as_millis();
        assert_eq!([every(1), every(5), every(60)], [200, 500, 1000]);
    }
}
