//! Reads the stored position of an output's *first job*, the job that loaded its first input, to find out what that
//! input was.

use std::{
    fmt::Debug,
    marker::PhantomData,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use async_trait::async_trait;
use ratified::{
    TwoPhaseSink,
    job::{ClientStatus, Command, CommandOptions, DirectoryPosition, FilePosition, Read, Source},
    prelude::*,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    destination::Destination,
    owners::Owners,
    plan::{key_of_file, key_of_root},
};

/// An empty source that makes the `status` command show a position of type `P` as JSON. For a position of another type,
/// `status` shows the description that the original source stored.
struct Probe<P>(PhantomData<fn() -> P>);

#[async_trait]
impl<P> Source for Probe<P>
where
    P: Serialize + DeserializeOwned + PartialEq + Debug + Clone + Default + Send + Sync + 'static,
{
    type Record = ();
    type Position = P;

    async fn seek(&mut self, _: Option<&P>) -> Result<(), Cause> {
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<()>, Cause> {
        Ok(Read::End)
    }

    fn position(&self) -> P {
        P::default()
    }

    fn describe(&self, position: &P) -> String {
        serde_json::to_string(position).unwrap_or_default()
    }
}

/// The first job of an output.
pub(crate) struct FirstJob<'a, F> {
    pub(crate) name: &'a str,
    pub(crate) destination: &'a Destination,
    pub(crate) sink: F,
}

impl<S: TwoPhaseSink, F: Fn() -> Result<S>> FirstJob<'_, F> {
    async fn status<P>(&self) -> Result<Option<ClientStatus>>
    where
        Probe<P>: Source<Record = ()>,
    {
        let records = Job::named(self.name).source(CustomSource::new(Probe::<P>(PhantomData))).flat_map(|()| None);
        let job = self.destination.complete(records.sink((self.sink)()?))?;
        let report = job.with_commands().execute(Command::Status, CommandOptions::default()).await?;
        Ok(report.clients.into_iter().find(|status| status.client.as_str() == self.name))
    }

    /// Returns the job's position, or `None` unless it reads a single file and has committed part of it.
    pub(crate) async fn position(&self) -> Result<Option<FilePosition>> {
        let position = self.status::<FilePosition>().await?.and_then(|status| status.position);
        Ok(position.and_then(|json| serde_json::from_str(&json).ok()))
    }

    /// Rebuilds the assignment of inputs to jobs for an output that has none stored, such as one from release 0.4.0.
    pub(crate) async fn owners(&self, inputs: &[PathBuf]) -> Result<Owners> {
        let mut owners = Owners::new(self.name);
        if !self.destination.may_have_output() {
            return Ok(owners);
        }
        let Some(status) = self.status::<FilePosition>().await? else { return Ok(owners) };
        owners.keeps_quoting = status.position.is_some() || status.problem.is_some();
        let Some(text) = status.position else {
            if let Some(problem) = status.problem.filter(|_| inputs.len() > 1) {
                bail!("{problem}. Give the first INPUT of this OUTPUT_DIR alone until that is resolved");
            }
            return Ok(owners);
        };
        let first = inputs.first().map_or(Path::new("."), PathBuf::as_path);
        if serde_json::from_str::<FilePosition>(&text).is_ok() {
            let described = self.status::<DirectoryPosition>().await?.and_then(|status| status.position);
            let stored =
                described.as_deref().and_then(|text| text.rsplit_once(" line ")).map(|(path, _)| Path::new(path));
            // The earlier run may have had another working directory.
            let namesake = |stored: &Path| inputs.iter().find(|input| input.file_name() == stored.file_name());
            let file = stored
                .map_or(first, |stored| namesake(stored).filter(|_| !stored.exists()).map_or(stored, PathBuf::as_path));
            owners.first_file.push(key_of_file(file));
        } else {
            let stored = text.strip_suffix(" file reads").and_then(|text| text.rsplit_once(" after "));
            let stored = stored.map(|(path, _)| key_of_root(Path::new(path))).filter(|root| root.is_dir());
            let assumed = || key_of_root(first.parent().filter(|_| first.is_file()).unwrap_or(first));
            owners.add_directory(&stored.unwrap_or_else(assumed), None, true);
        }
        Ok(owners)
    }
}
