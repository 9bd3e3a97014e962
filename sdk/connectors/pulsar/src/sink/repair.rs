//! Finds the missing parts of a commit in memory or at the broker, and sends them again.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    buffers::CONCURRENT_REQUESTS,
    confirm::{Commits, Incomplete},
    manifest::{Span, Status},
    orphans::stop,
    output::{Output, Sending},
    session::SentBatches,
    stored::{self, Stored},
};
use crate::{
    admin::Response,
    error::{Error, Result},
    lock::lock,
    wire::{Client, TxnId},
};

const PROGRESS_ENTRIES: usize = 10_000;

enum Origin {
    Memory(SentBatches),
    /// The broker still has the first entry. The repair fails unless it can read all entries back.
    Broker,
    /// The entries that the broker still returns, if any. The loss of the others is accepted.
    Remainder,
}

pub(super) struct Repair {
    txn: TxnId,
    pub(super) marker: String,
    parts: Vec<(Span, Origin)>,
}

impl Repair {
    /// Checks that every part is available. A repair that aborts halfway would abort the original entries too.
    pub(super) async fn prepare(commits: &Commits<'_>, Incomplete { attempt, missing }: &Incomplete) -> Result<Self> {
        let Commits { session, settings, log } = commits;
        let txn = attempt.txn;
        let marker = if attempt.has_marker {
            log.history.value.clone()
        } else {
            tracing::warn!("Pulsar dropped the commit of transaction {txn} on {}; writing its marker again", log.topic);
            stored::marker(&session.client, &log.topic, attempt).await?
        };
        let marker = marker.ok_or_else(|| {
            Error::Permanent(format!(
                "Pulsar dropped the commit of transaction {txn}, and its marker cannot be read back. Give the job \
                 access to the admin API at {}, and restart it. A restart without that can duplicate the last \
                 checkpoint",
                session.client.pulsar.admin
            ))
        })?;
        let sent = lock(&session.unconfirmed).get(&log.topic).cloned();
        let sent = sent.filter(|(other, batches)| *other == txn && !batches.is_empty());
        let mut parts = Vec::new();
        for (span, status) in missing {
            let partition = span.topic(&settings.topic);
            let dropped = format!("Pulsar dropped the commit of transaction {txn} on {partition}");
            let stop = |why: &str| stop(&format!("{dropped}, and {why}"), attempt, Some(&marker));
            let origin = match &sent {
                Some((_, batches)) => Origin::Memory(batches.clone()),
                None => match stored::entry(&session.client, &partition, span.first).await? {
                    Response::Found(_) => Origin::Broker,
                    // The program has accepted this loss with `accept_commit`.
                    _ if settings.accepted.contains(&txn) => Origin::Remainder,
                    // Nobody reads past an open transaction, so retention would have deleted committed rows too.
                    Response::Missing if *status == Status::Open => Origin::Remainder,
                    Response::Missing => return Err(stop("has since deleted its rows there")),
                    Response::Forbidden => {
                        return Err(stop(
                            "the role cannot read its rows back. To lose nothing, grant consume on the topic and \
                             restart",
                        ));
                    }
                },
            };
            let rows = if matches!(origin, Origin::Remainder) { "only its remaining rows" } else { "its rows" };
            tracing::warn!("{dropped}; writing {rows} again, in up to {} batches", span.entries);
            parts.push((*span, origin));
        }
        Ok(Self { txn, marker, parts })
    }

    /// Stores the entries of each partition in their original order.
    pub(super) async fn send(&self, client: &Client, output: &mut Output, sending: Sending<'_>) -> Result<()> {
        for (span, origin) in &self.parts {
            if let Origin::Memory(batches) = origin {
                for (index, batch) in batches.iter() {
                    if *index == span.index() {
                        output.resend(*index, batch.clone(), sending).await?;
                    }
                }
                continue;
            }
            let copied = self.copy(client, span, output, sending).await?;
            if matches!(origin, Origin::Broker) && copied != span.entries {
                return Err(Error::protocol(format!(
                    "{copied} of {} entries of transaction {}",
                    span.entries, self.txn
                )));
            }
        }
        output.flush(sending).await
    }

    async fn copy(&self, client: &Client, span: &Span, output: &mut Output, sending: Sending<'_>) -> Result<usize> {
        let partition = &span.topic(&sending.settings.topic);
        let ids = stream::iter(stored::ids(client, partition, span.first, span.last).await?);
        let mut entries = ids.map(|id| Stored::read(client, partition, id, self.txn)).buffered(CONCURRENT_REQUESTS);
        let mut copied = 0;
        while let Some(entry) = entries.try_next().await? {
            let Some(entry) = entry else { continue };
            output.resend(span.index(), entry.into_batch()?, sending).await?;
            copied += 1;
            if copied % PROGRESS_ENTRIES == 0 {
                tracing::info!("copied {copied} of {} batches in {partition}", span.entries);
            }
        }
        Ok(copied)
    }
}
