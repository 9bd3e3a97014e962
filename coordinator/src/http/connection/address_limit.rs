//! What each address has of something bounded, so that none takes all of it.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Who is at the other end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteAddress {
    address: IpAddr,
    counted: Counted,
}

/// Whom a bound counts as one: an IPv4 address, or the network of 64 bits that a host with IPv6 has for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Counted(IpAddr);

impl RemoteAddress {
    /// Its address, for people.
    pub(crate) const fn address(self) -> IpAddr {
        self.address
    }
}

impl From<IpAddr> for RemoteAddress {
    fn from(address: IpAddr) -> Self {
        let address = address.to_canonical();
        let counted = match address {
            IpAddr::V6(v6) if !v6.is_loopback() => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64))),
            other => other,
        };
        Self { address, counted: Counted(counted) }
    }
}

/// What is taken, by peer.
#[derive(Debug)]
pub(crate) struct AddressLimit {
    taken: Mutex<HashMap<Counted, usize>>,
    max_per_peer: usize,
}

impl AddressLimit {
    /// None is taken; a peer may have this much.
    pub(crate) fn new(max_per_peer: usize) -> Arc<Self> {
        Arc::new(Self { taken: Mutex::default(), max_per_peer })
    }

    /// Nothing yet, of this peer.
    pub(crate) fn permit_for(self: &Arc<Self>, peer: RemoteAddress) -> AddressPermit {
        AddressPermit { shares: self.clone(), peer: peer.counted, amount: 0 }
    }

    // A panic elsewhere leaves whole numbers.
    fn lock(&self) -> MutexGuard<'_, HashMap<Counted, usize>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What one thing of a peer has; given back when dropped.
#[derive(Debug)]
pub(crate) struct AddressPermit {
    shares: Arc<AddressLimit>,
    peer: Counted,
    amount: usize,
}

impl AddressPermit {
    /// Takes this much more, or nothing if the peer would have too much.
    pub(crate) fn try_grow(&mut self, more: usize) -> bool {
        let mut taken = self.shares.lock();
        let now = taken.get(&self.peer).copied().unwrap_or_default().saturating_add(more);
        if now > self.shares.max_per_peer {
            return false;
        }
        taken.insert(self.peer, now);
        drop(taken);
        self.amount += more;
        true
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let mut taken = self.shares.lock();
        let left = taken.get(&self.peer).copied().unwrap_or_default().saturating_sub(self.amount);
        if left == 0 {
            taken.remove(&self.peer);
        } else {
            taken.insert(self.peer, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(address: &str) -> RemoteAddress {
        RemoteAddress::from(address.parse::<IpAddr>().unwrap())
    }

    #[test]
    fn a_host_is_one_peer_whatever_it_calls_itself() {
        assert_eq!(peer("::ffff:10.0.0.1").counted, peer("10.0.0.1").counted);
        assert_eq!(peer("2001:db8:1:2:3::4").counted, peer("2001:db8:1:2::9").counted);
        assert_ne!(peer("2001:db8:1:2::9").counted, peer("2001:db8:1:3::9").counted);
        assert_ne!(peer("10.0.0.1").counted, peer("10.0.0.2").counted);
        assert_ne!(peer("::1").counted, peer("::2").counted);
    }

    #[test]
    fn a_peer_has_its_part_and_no_more_and_gives_it_back() {
        let shares = AddressLimit::new(3);
        let mut one = shares.permit_for(peer("10.0.0.1"));
        let mut two = shares.permit_for(peer("10.0.0.1"));
        assert!(one.try_grow(2) && two.try_grow(1));
        assert!(!one.try_grow(1));
        assert!(shares.permit_for(peer("10.0.0.2")).try_grow(3));
        drop(one);
        assert!(two.try_grow(2) && !two.try_grow(1));
        drop(two);
        assert!(shares.lock().is_empty());
    }
}
