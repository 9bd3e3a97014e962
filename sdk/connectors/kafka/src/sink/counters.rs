//! The counters of a producer's connection to its transaction coordinator, from librdkafka's statistics.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counters {
    /// Connection attempts. Each move of the coordinator takes at least one.
    pub(super) connects: u32,
    /// `EndTxn` requests, including retries.
    pub(super) ends: u64,
}

/// Only the fields that are needed, so that a change to any other does no harm.
#[derive(Deserialize)]
struct Statistics {
    brokers: BTreeMap<String, Broker>,
}

#[derive(Deserialize)]
struct Broker {
    source: String,
    connects: u32,
    req: BTreeMap<String, u64>,
}

impl Counters {
    pub(super) fn parse(json: &[u8]) -> Option<Self> {
        let statistics: Statistics = serde_json::from_slice(json).ok()?;
        // The coordinator is a producer's only logical broker.
        let logical: Vec<_> = statistics.brokers.values().filter(|broker| broker.source == "logical").collect();
        let [coordinator] = logical[..] else { return None };
        Some(Self { connects: coordinator.connects, ends: coordinator.req.get("EndTxn").copied().unwrap_or(0) })
    }
}
