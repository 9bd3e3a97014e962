//! Finds a client's last commit from the destination alone, for a repair that continues from there. The search goes
//! back from the newest transaction to the first that has output or can still be published.

use std::collections::BTreeSet;

use ratified_protocol::{ClientName, Payload, TxnId};

use super::Inspector;
use crate::{
    commit::{
        claims::{Chain, WriterClaim, lost_predecessor},
        error::{Result, RuntimeError},
        formats::{Envelope, Evidence, Lineage, Records, is_direct},
        settle::{HeadLog, Outcomes},
        takeover::Published,
    },
    connector::Key,
    error::SinkError,
};

pub(crate) enum LastPublished {
    Commit(Published),
    NoCommit,
    /// The destination does not show where its output ends, for this reason.
    Unknown(String),
}

impl LastPublished {
    /// Counts a commit whose output may be lost as unknown.
    pub(crate) fn verified(self) -> Self {
        match self {
            Self::Commit(Published { loss: Some(why), .. }) => Self::Unknown(why),
            other => other,
        }
    }

    pub(crate) fn commit(&self) -> Option<&Published> {
        if let Self::Commit(commit) = self { Some(commit) } else { None }
    }
}

/// What the destination lists for one client.
struct Contents {
    staged: Vec<TxnId>,
    visible: Vec<TxnId>,
    lists: Vec<Records>,
}

impl Inspector {
    /// Call this when the destination's last commit has failed because its staged data is lost. No listing shows that:
    /// the marker of an expired upload is still there, for example. Returns `true` if none of its output is visible,
    /// and [`published`](Self::published) then returns the commit before it.
    pub(crate) async fn disregard_lost_commit(&mut self, client: &ClientName) -> Result<bool> {
        let main = self.of_main_sink();
        let LastPublished::Commit(last) = main.published(client).await? else { return Ok(false) };
        if last.is_visible || main.destination.list_visible(self.limit(), client).await?.is_none() {
            return Ok(false);
        }
        self.unpublishable.push(last.write.txn);
        Ok(true)
    }

    pub(crate) async fn published(&self, client: &ClientName) -> Result<LastPublished> {
        let claim = self.claim_at(client, None);
        let attempt = || async {
            let mut published = self.published_once(&claim).await?;
            if let LastPublished::Commit(published) = &mut published {
                self.follow_head(&claim, published).await?;
            }
            Ok(published)
        };
        self.destination.retry_claims(self.limit_for(client).await, attempt).await
    }

    /// Also `true` for another address of the same destination. The stored name may be shortened or missing.
    pub(crate) fn is_of_other_destination(&self, commit: &Published) -> bool {
        let lineage = Lineage::after(commit.write.txn, &commit.payload).unwrap_or_default();
        !self.place.starts_with(&lineage.destination)
    }

    /// Takes the position from the newest head record, if that is a commit without output which follows `published`.
    /// Head records decide the commits of a job without a coordinator.
    async fn follow_head(&self, claim: &WriterClaim, published: &mut Published) -> Result<()> {
        let last = HeadLog { claim }.read(Outcomes::Observe).await?.last;
        let Some(payload) = last.and_then(|last| last.payload) else { return Ok(()) };
        let envelope = Envelope::from_payload(&payload)?;
        let follows = Lineage::of(&envelope)?.previous.is_some_and(|write| write.txn == published.write.txn);
        if follows
            && envelope.handle.is_none()
            && let Some(position) = envelope.position
        {
            published.position = position;
            published.payload = payload;
        }
        Ok(())
    }

    async fn published_once(&self, claim: &WriterClaim) -> Result<LastPublished> {
        if claim.records.is_empty() {
            return Ok(LastPublished::Unknown("the sink keeps no commit records".to_owned()));
        }
        let staged = claim.staged().await?;
        let visible = claim.visible().await?.unwrap_or_default();
        let contents = Contents { staged, visible, lists: claim.records.list().await? };
        let Contents { visible, lists, .. } = &contents;
        let txns: BTreeSet<_> = lists.iter().flat_map(Records::txns).chain(visible.iter().copied()).collect();
        for txn in txns.into_iter().rev() {
            match self.examine(claim, &contents, txn).await? {
                LastPublished::NoCommit => {}
                last => return Ok(last),
            }
        }
        // A `done` without its `commit` is from a failover. Its writer may have removed the records of the last commit.
        let stray = lists.iter().flat_map(|records| records.txns().filter(|txn| records.has(Key::Done(*txn)))).max();
        let Some(txn) = stray else { return Ok(LastPublished::NoCommit) };
        Ok(LastPublished::Unknown(format!("it failed over during commit {txn}, and has no earlier record")))
    }

    /// Returns `NoCommit` if this transaction has no output and cannot be published, so that the search continues.
    async fn examine(&self, claim: &WriterClaim, contents: &Contents, txn: TxnId) -> Result<LastPublished> {
        use LastPublished::{Commit, NoCommit, Unknown};
        let Contents { staged, visible, lists } = contents;
        let record = claim.records.commit(txn).await?;
        let mut has_output = visible.contains(&txn) || lists.iter().any(|records| records.is_done(txn));
        if !has_output
            && !staged.contains(&txn)
            && let Some(record) = &record
        {
            has_output = self.has_unlisted_output(claim, txn, &record.payload).await?;
        }
        let mut published = match record.and_then(|record| from_record(txn, record.payload, has_output)) {
            Some(published) => published,
            None if has_output => return Ok(Unknown(format!("its last commit {txn} has no record with a position"))),
            None => return Ok(NoCommit),
        };
        // The record of a direct commit may precede its decision, so that commit counts only with output.
        let is_staged = staged.contains(&txn) && !self.unpublishable.contains(&txn);
        let is_commit = has_output || (is_staged && !is_direct(&published.payload));
        if !is_commit {
            return Ok(NoCommit);
        }
        // The records count wherever they are now. A sink without any was added later, unless it should have them.
        let stores = claim.records.places.iter().zip(lists);
        let holders =
            stores.filter(|(place, records)| published.write.places.contains(place) || records.txns().next().is_some());
        let (places, evidence): (Vec<u32>, Vec<_>) =
            holders.map(|(place, records)| (*place, records.evidence(txn))).unzip();
        // The store that lags most counts. `Started` is a `commit` record without `done`, which a repair completes.
        match evidence.into_iter().min() {
            Some(Evidence::Published) => published.is_done = true,
            Some(Evidence::Started) if lost_predecessor(&published.payload, lists, visible).is_none() => {}
            _ if !has_output => return Ok(NoCommit),
            Some(Evidence::Started) => {
                return Ok(Unknown(format!("it failed over during commit {txn}, and lacks the commit before it")));
            }
            _ => return Ok(Unknown(format!("only some of its sinks have commit {txn}"))),
        }
        published.write.places = places; // Checksums that identify the stores which have its records.
        if published.is_done {
            match Chain::new(claim, self.limit()).verify(&published.write, &[]).await {
                Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) => {
                    published.write.handle.clear();
                    published.loss = Some(why.to_string());
                }
                verified => verified?,
            }
        }
        Ok(Commit(published))
    }

    /// Whether a commit that is neither staged nor marked as done was published by a sink that cannot list its commits.
    /// Only a repeated `commit` tells that from a loss. With nothing staged, that call publishes nothing.
    async fn has_unlisted_output(&self, claim: &WriterClaim, txn: TxnId, payload: &Payload) -> Result<bool> {
        let main = self.destination.without_letters();
        // The listing of a composite leaves out such members.
        let may_be_unlisted = claim.records.stores.len() > 1 || main.visible_once(claim.client()).await?.is_none();
        // The record of a direct commit is no decision.
        if !may_be_unlisted || is_direct(payload) {
            return Ok(false);
        }
        let write = Lineage::after(txn, payload).ok().and_then(|lineage| lineage.previous);
        let Some(handle) = write.and_then(|write| main.decode_handle(write.handle.as_bytes()).ok()) else {
            return Ok(false);
        };
        match main.committer.commit_output(&claim.context(txn), &handle).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_lost() => Ok(false),
            Err(error) => Err(RuntimeError::Sink { call: "sink.commit", error }),
        }
    }
}

fn from_record(txn: TxnId, payload: Payload, is_visible: bool) -> Option<Published> {
    let position = Envelope::from_payload(&payload).ok()?.position?;
    // In the lineage after a commit with output, `previous` is that commit itself.
    let write = Lineage::after(txn, &payload).ok()?.previous?;
    Some(Published { write, payload, position, is_done: false, is_visible, loss: None })
}
