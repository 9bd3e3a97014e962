//! `redrive`: sends dead letters through the transform to the sink.
//!
//! A letter is identified by its position and the id in its reason, so it can be edited and sent again until it is
//! accepted.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use ratified_protocol::ClientName;

use super::{
    consent::Effect,
    delivered::{Delivered, Memory, Verdict, identity, is_outdated},
    exports::{Exported, read_letters},
    letter_owners::Sorted,
    operator::Operator,
    part::Part,
};
use crate::{
    commit::{DynJobSink, Inspector, Notes, RuntimeError, Then},
    connector::erased::{Batch, DynSink, DynSource},
    error::ErrorScope,
    job::{
        DeadLetter, JobError, State,
        rejection::reason,
        rejects::{FindLetters, rejected_inputs},
        state::{CommittedState, StateCell},
        step::{DynStep, Failure, NoRefetch},
    },
    plural::plural,
};

const BATCH: usize = 5000;
const OVERWRITES: &str = "a redriven record replaces the row with its key, even if newer input has changed or deleted \
    that row. Remove such letters from the file, and add --overwrite";
const MAY_OVERWRITE: &str = "the sink does not declare whether a redriven record can replace a newer value. Remove \
    outdated letters from the file, and add --overwrite. If records never replace each other, declare that with the \
    sink's overwrites option instead";
const MAX_SHOWN: u64 = 20;

struct Delivery<'a> {
    source: &'a mut Box<dyn DynSource>,
    step: DynStep,
    find_letters: FindLetters,
    sink: DynJobSink,
    state: CommittedState,
    delivered: StateCell<Delivered>,
    memory: Memory,
    /// Each letter that is still rejected, by its position and its key, with the reason.
    failed: BTreeMap<(String, u128), String>,
}

impl Operator {
    pub(super) async fn redrive(
        &mut self,
        inspector: &Inspector,
        parts: &mut [Part],
        path: &Path,
    ) -> Result<(), JobError> {
        let step = self.job.transformation().step;
        if step.properties.is_stateful {
            let why = "a stateful transform would see the dead letters out of order; add them to the input instead. \
                The state already has the input of a rejected output, so write such a row to the destination yourself";
            return Err(JobError::Command(why.to_owned()));
        }
        for part in &mut *parts {
            self.check_problem(part).await?;
        }
        let notes: Vec<_> = parts.iter().map(|part| part.found.lineage.notes.clone()).collect();
        let mut names = vec![self.job.name.clone()];
        names.extend(parts.iter().map(|part| part.client.clone()));
        names.extend(notes.iter().flat_map(|notes| notes.earlier_names.clone()));
        let committed =
            parts.iter().filter(|part| part.source.is_some()).find_map(|part| part.position().ok().flatten());
        // The first part's source parses the letters. The last part is `redrive`'s own client, which commits them.
        let [Part { source: Some(source), .. }, .., own @ Part { source: None, .. }] = parts else {
            return Err(JobError::Command(
                "the job has no partition, or its name is too long to append `.redrive`".to_owned(),
            ));
        };
        source.restore_choices(committed.as_ref()); // Letters are decoded with the options of earlier runs.
        let memory = Memory::of(own.checkpoint()?.as_ref())?;
        let stored = own.checkpoint()?.map(|stored| stored.state.to_vec());
        let mut state = self.job.load_state(&own.client, stored.as_deref()).await?;
        let mut delivered = StateCell::new(State::version(1).allow_missing());
        state.restore(vec![&mut delivered]).await.map_err(JobError::State)?;
        let sorted = self.read_sorted(path, &names).await?;
        let sharing = sorted.describe(&self.job.name); // Reports other jobs' letters, which are held back.
        let letters = self.select(sorted.own, memory, &delivered.value, &notes);
        let effect = match letters.first() {
            Some(first) => match source.parse_letter(first).await {
                Err(error) if !error.is_invalid_record() => return Err(JobError::Command(error.to_string())),
                _ => {
                    let risk = self.check_overwrites().await?;
                    format!(
                        "redrive: sends {} of {} to the sink{risk}",
                        plural(letters.len(), "dead letter"),
                        path.display()
                    )
                }
            },
            // Letters count as delivered once their commit is decided, and only this command can publish it.
            None if own.found.pending > 0 => "redrive: publishes the letters of an interrupted redrive".to_owned(),
            None => {
                self.report.notes.extend(sharing);
                return Ok(());
            }
        };
        self.report.changes.push(format!("{}: {effect}", self.job.name));
        self.report.changes.extend(sharing);
        self.effects.push(Effect::Redrive(letters.iter().map(|letter| identity(letter).0).collect()));
        if !self.confirm(inspector, std::slice::from_mut(own)).await? {
            return Ok(());
        }
        // This opens the client only if it has not changed since it was inspected.
        let sink = self.conditional(own, &effect, None).await?.open(own.client.clone()).await?;
        let find_letters = self.job.sinks.items.find_letters;
        let mut delivery =
            Delivery { source, step, find_letters, sink, state, delivered, memory, failed: BTreeMap::new() };
        let batch = if self.job.settings.config.is_per_input { 1 } else { BATCH };
        let result = delivery.send_all(&letters, batch).await;
        let closed = delivery.sink.close().await;
        result.and(closed.map_err(JobError::from))?;
        self.report.notes.push(format!("delivered {}", plural(letters.len() - delivery.failed.len(), "dead letter")));
        delivery.failed.iter().for_each(|((position, _), why)| self.undelivered(position, why));
        Ok(())
    }

    /// Reads the letters once, so that the command sends those that its preview has counted.
    async fn read_sorted(&mut self, path: &Path, names: &[ClientName]) -> Result<Sorted, JobError> {
        if self.letters.is_none() {
            let owned = path.to_owned();
            let read = tokio::task::spawn_blocking(move || read_letters(&owned)).await.map_err(io::Error::other);
            let unreadable = |error| JobError::Command(format!("cannot read {}: {error}", path.display()));
            self.letters = Some(read.flatten().map_err(unreadable)?);
        }
        let letters = self.letters.clone().unwrap_or_default();
        let unnamed = letters.iter().filter(|letter| letter.job.is_none());
        let commits: BTreeSet<_> = unnamed.filter_map(Exported::commit).collect();
        let owners = self.job.sinks.capabilities().services.commit_owners(&Vec::from_iter(commits)).await;
        let owners = owners.map_err(|error| RuntimeError::Sink { call: "sink.commit_owners", error })?;
        Ok(Sorted::new(letters, &owners, names))
    }

    /// Requires consent if a letter can replace newer input. Returns what the preview says about that.
    async fn check_overwrites(&mut self) -> Result<&'static str, JobError> {
        let services = self.job.sinks.capabilities().services;
        let overwrites =
            services.overwrites().await.map_err(|error| RuntimeError::Sink { call: "sink.overwrites", error })?;
        if !overwrites && !services.lacks_overwrite_probe {
            return Ok("");
        }
        let options = &self.request.options;
        if options.may_overwrite || options.is_dry_run {
            return Ok(", where they may overwrite or delete newer rows");
        }
        let why = if overwrites { OVERWRITES } else { MAY_OVERWRITE };
        Err(JobError::Command(format!("nothing was changed: {why}")))
    }

    /// The letters that are not delivered yet, each once.
    fn select(
        &mut self,
        letters: Vec<DeadLetter>,
        memory: Memory,
        delivered: &Delivered,
        notes: &[Notes],
    ) -> Vec<DeadLetter> {
        // A replay that rejects an input again writes a second letter with the same id.
        let mut versions = BTreeMap::<_, (BTreeSet<_>, bool)>::new();
        for letter in &letters {
            let (key, content) = identity(letter);
            let (contents, is_current) = versions.entry(key).or_default();
            contents.insert(content);
            *is_current |= !is_outdated(letter, notes);
        }
        let mut selected = Vec::new();
        let mut repeated = 0;
        for letter in letters {
            let Some((contents, is_current)) = versions.remove(&identity(&letter).0) else { continue };
            let why = match memory.classify(delivered, &letter, !is_current) {
                _ if contents.len() > 1 => "it is listed twice with different content; keep one version",
                Verdict::Delivered => {
                    repeated += 1;
                    continue;
                }
                Verdict::DeliveredWithOtherContent => {
                    "it was delivered with other content; to send this version too, change its position"
                }
                _ if letter.is_incomplete() => {
                    "it was shortened to fit the dead-letter sink; paste the whole record from the input"
                }
                Verdict::Doubtful if !self.request.options.sends_again => {
                    "a replay or an earlier redrive may have written its row; if the destination lacks that, add \
                     --again"
                }
                Verdict::New | Verdict::Doubtful => {
                    selected.push(letter);
                    continue;
                }
            };
            self.undelivered(&letter.position, why);
        }
        if repeated > 0 {
            self.report.notes.push(format!("{} had already been delivered", plural(repeated, "dead letter")));
        }
        selected
    }

    fn undelivered(&mut self, position: &str, why: &str) {
        self.report.undelivered += 1;
        if self.report.undelivered <= MAX_SHOWN {
            self.report.notes.push(format!("not delivered: {position}: {why}"));
        }
    }
}

impl Delivery<'_> {
    /// Commits the letters in order, and halves a batch that the sink rejects.
    async fn send_all(&mut self, letters: &[DeadLetter], batch: usize) -> Result<(), JobError> {
        let mut batches: Vec<_> = letters.chunks(batch).rev().collect();
        while let Some(batch) = batches.pop() {
            match (self.send(batch).await, batch) {
                (Err(JobError::Runtime(error)), _)
                    if error.staging_scope().is_some_and(|scope| scope != ErrorScope::Sink) =>
                {
                    self.sink.discard().await?;
                    let (first, second) = batch.split_at(batch.len() / 2);
                    match batch {
                        [letter] => drop(self.failed.insert(key_of(letter), reason(&error))),
                        _ => batches.extend([second, first]),
                    }
                }
                (Err(error), [_, _, ..]) if error.is_shared_transaction() => {
                    self.sink.discard().await?;
                    batches.extend(batch.chunks(1).rev()); // The sink needs a transaction per input.
                }
                (sent, _) => sent?,
            }
        }
        Ok(self.sink.flush_commits().await?)
    }

    async fn send(&mut self, batch: &[DeadLetter]) -> Result<(), JobError> {
        let mut outputs = Batch::default();
        let mut sent = Vec::new();
        for letter in batch {
            if self.failed.contains_key(&key_of(letter)) {
                continue;
            }
            if let Some(more) = self.transform(letter).await? {
                outputs.append(more);
                sent.push(identity(letter));
            }
        }
        if !outputs.is_empty() {
            self.sink.stage(&mut outputs, Then::Seal).await?;
            self.sink.seal().await?;
        }
        let replays = self.memory.replays;
        self.delivered.value.extend(sent.into_iter().map(|(position, content)| (position, (content, replays))));
        let count = self.delivered.value.len() as u64;
        let saved =
            self.state.save(vec![&mut self.delivered], self.sink.next_sequence()).await.map_err(JobError::State)?;
        self.sink.commit(&self.memory.checkpoint(&saved.encode(), &plural(count, "dead letter"))?).await?;
        self.state.committed(saved, self.sink.next_sequence()).await;
        Ok(())
    }

    /// A letter's outputs. `None` if it is still rejected, which is then recorded in `failed`.
    async fn transform(&mut self, letter: &DeadLetter) -> Result<Option<Batch>, JobError> {
        let why = match self.source.parse_letter(letter).await {
            Err(error) if error.is_invalid_record() => error.to_string(),
            Err(error) => return Err(JobError::Source(error)),
            Ok(record) => match self.step.chain.apply(record, &mut NoRefetch).await {
                Ok(emitted) => {
                    let rejection = rejected_inputs(&emitted, self.find_letters).pop().map(|input| input.reason);
                    let Some(why) = rejection else { return Ok(Some(emitted.records)) };
                    why
                }
                Err(Failure { cause, .. }) => cause.to_string(),
            },
        };
        self.failed.insert(key_of(letter), why);
        Ok(None)
    }
}

fn key_of(letter: &DeadLetter) -> (String, u128) {
    (letter.position.clone(), identity(letter).0)
}
