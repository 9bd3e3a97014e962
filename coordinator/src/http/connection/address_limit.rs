//! A limit per remote address, so that one host cannot use up a shared resource.
//!
//! The limit counts abstract units. The listener uses one `AddressLimit` to count connections, and `BodyBudget` uses
//! another to count the kibibytes of request bodies that are being received.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteAddress {
    address: IpAddr,
    key: HostKey,
}

/// Identifies a host for the limit: its IPv4 address, or its IPv6 /64 network. One IPv6 host usually has a whole /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct HostKey(IpAddr);

impl RemoteAddress {
    /// Returns the full address, for display and for forwarding.
    pub(crate) const fn address(self) -> IpAddr {
        self.address
    }
}

impl From<IpAddr> for RemoteAddress {
    fn from(address: IpAddr) -> Self {
        let address = address.to_canonical();
        let key = match address {
            IpAddr::V6(v6) if !v6.is_loopback() => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64))),
            other => other,
        };
        Self { address, key: HostKey(key) }
    }
}

/// Tracks how much of a resource each host holds.
#[derive(Debug)]
pub(crate) struct AddressLimit {
    usage: Mutex<HashMap<HostKey, usize>>,
    max_per_address: usize,
}

impl AddressLimit {
    pub(crate) fn new(max_per_address: usize) -> Arc<Self> {
        Arc::new(Self { usage: Mutex::default(), max_per_address })
    }

    /// Returns an empty permit, which [`AddressPermit::try_grow`] enlarges.
    pub(crate) fn permit_for(self: &Arc<Self>, remote: RemoteAddress) -> AddressPermit {
        AddressPermit { limit: self.clone(), key: remote.key, amount: 0 }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<HostKey, usize>> {
        // Poisoning is harmless: each update is a single map operation.
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of a host's limit that one connection or body holds. Dropping the permit releases it.
#[derive(Debug)]
pub(crate) struct AddressPermit {
    limit: Arc<AddressLimit>,
    key: HostKey,
    amount: usize,
}

impl AddressPermit {
    /// Adds `amount` to the permit. Returns `false`, and changes nothing, if the host would exceed its limit.
    pub(crate) fn try_grow(&mut self, amount: usize) -> bool {
        let mut usage = self.limit.lock();
        let total = usage.get(&self.key).copied().unwrap_or_default().saturating_add(amount);
        if total > self.limit.max_per_address {
            return false;
        }
        usage.insert(self.key, total);
        drop(usage);
        self.amount += amount;
        true
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let mut usage = self.limit.lock();
        let remaining = usage.get(&self.key).copied().unwrap_or_default().saturating_sub(self.amount);
        if remaining == 0 {
            usage.remove(&self.key);
        } else {
            usage.insert(self.key, remaining);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote(address: &str) -> RemoteAddress {
        RemoteAddress::from(address.parse::<IpAddr>().unwrap())
    }

    #[test]
    fn addresses_of_one_host_share_a_key() {
        assert_eq!(remote("::ffff:10.0.0.1").key, remote("10.0.0.1").key);
        assert_eq!(remote("2001:db8:1:2:3::4").key, remote("2001:db8:1:2::9").key);
        assert_ne!(remote("2001:db8:1:2::9").key, remote("2001:db8:1:3::9").key);
        assert_ne!(remote("10.0.0.1").key, remote("10.0.0.2").key);
        assert_ne!(remote("::1").key, remote("::2").key);
    }

    #[test]
    fn usage_is_limited_per_address_and_released_on_drop() {
        let limit = AddressLimit::new(3);
        let mut first = limit.permit_for(remote("10.0.0.1"));
        let mut second = limit.permit_for(remote("10.0.0.1"));
        assert!(first.try_grow(2) && second.try_grow(1));
        assert!(!first.try_grow(1));
        assert!(limit.permit_for(remote("10.0.0.2")).try_grow(3));
        drop(first);
        assert!(second.try_grow(2) && !second.try_grow(1));
        drop(second);
        assert!(limit.lock().is_empty());
    }
}
