//! Time and memory of whole processes.

use std::{fmt, fs, process::Command, time::Instant};

use anyhow::{Context as _, Result, bail};

use crate::output;

/// The measurements of one run, or the medians of several.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// Elapsed time.
    pub seconds: f64,
    /// User and system time of the process, without that of servers.
    pub cpu_seconds: f64,
    /// Peak resident memory.
    pub peak_mib: f64,
    /// Standard output; of the last run if there were several.
    pub stdout: String,
    /// The elapsed time of each round, if there were several.
    pub rounds: Vec<f64>,
}

/// One contender's figure divided by another's, within each round.
#[derive(Debug, Clone, Copy)]
pub struct Ratio {
    /// The median of the rounds.
    pub median: f64,
    /// The lowest round.
    pub lowest: f64,
    /// The highest round.
    pub highest: f64,
}

impl Ratio {
    /// Takes the ratio of each round.
    pub fn of(rounds: impl Iterator<Item = f64> + Clone) -> Self {
        Self {
            median: median(rounds.clone()),
            lowest: rounds.clone().fold(f64::NAN, f64::min),
            highest: rounds.fold(f64::NAN, f64::max),
        }
    }

    /// How many times faster the first was. Takes two results of [`interleave`].
    pub fn of_speeds(ours: &Sample, theirs: &Sample) -> Self {
        Self::of(ours.rounds.iter().zip(&theirs.rounds).map(|(ours, theirs)| theirs / ours))
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}, from {:.2} to {:.2}", self.median, self.lowest, self.highest)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} s, {:.2} s CPU, {:.0} MiB", self.seconds, self.cpu_seconds, self.peak_mib)
    }
}

/// Runs a command's program, with its arguments, variables and directory, under GNU `time`. Fails if the program does.
pub fn measure(command: &Command) -> Result<Sample> {
    let usage = tempfile::NamedTempFile::new()?;
    let mut timed = Command::new("time");
    timed.args(["-f", "%U %S %M", "-o"]).arg(usage.path()).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => timed.env(name, value),
            None => timed.env_remove(name),
        };
    }
    if let Some(dir) = command.get_current_dir() {
        timed.current_dir(dir);
    }
    let start = Instant::now();
    let stdout = output(&mut timed)?;
    let seconds = start.elapsed().as_secs_f64();
    let usage = fs::read_to_string(usage.path())?;
    let numbers: Vec<f64> = usage.split_whitespace().filter_map(|number| number.parse().ok()).collect();
    let &[user, system, kib] = numbers.as_slice() else { bail!("unexpected output of GNU time: {usage:?}") };
    Ok(Sample { seconds, cpu_seconds: user + system, peak_mib: kib / 1024.0, stdout, rounds: Vec::new() })
}

/// The peak resident memory of a running process.
pub fn peak_mib(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("the process has exited")?;
    Ok(line.trim_end_matches("kB").trim().parse::<f64>()? / 1024.0)
}

type Contender<'a> = (&'a str, &'a mut dyn FnMut() -> Result<Sample>);

/// Runs each named contender once per round, prints every run, and returns each contender's medians.
pub fn interleave<const N: usize>(rounds: u32, contenders: [Contender<'_>; N]) -> Result<[Sample; N]> {
    let mut contenders = contenders.map(|(name, run)| (name, run, Vec::new()));
    for round in 1..=rounds {
        for (name, run, samples) in &mut contenders {
            let sample = run().with_context(|| format!("{name} failed"))?;
            eprintln!("round {round}/{rounds}, {name}: {sample}");
            samples.push(sample);
        }
    }
    Ok(contenders.map(|(name, _, mut samples)| {
        let medians = Sample {
            seconds: median(samples.iter().map(|sample| sample.seconds)),
            cpu_seconds: median(samples.iter().map(|sample| sample.cpu_seconds)),
            peak_mib: median(samples.iter().map(|sample| sample.peak_mib)),
            rounds: samples.iter().map(|sample| sample.seconds).collect(),
            stdout: samples.pop().unwrap_or_default().stdout,
        };
        println!("{name}, median of {rounds}: {medians}");
        medians
    }))
}

/// A contender that gets the number of its round, from 0.
pub fn by_round(run: impl Fn(u32) -> Result<Sample>) -> impl FnMut() -> Result<Sample> {
    let mut rounds = 0;
    move || {
        rounds += 1;
        run(rounds - 1)
    }
}

/// The median, or NaN if there are no values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.get(values.len().saturating_sub(1) / 2).zip(values.get(values.len() / 2));
    middle.map_or(f64::NAN, |(low, high)| low.midpoint(*high))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contenders_take_turns_and_get_their_own_medians() {
        let times = std::cell::RefCell::new([9.0, 10.0, 1.0, 40.0, 2.0, 20.0, 4.0, 90.0].into_iter());
        let next = || Ok(Sample { seconds: times.borrow_mut().next().unwrap(), ..Sample::default() });
        let medians = interleave(4, [("first", &mut { next }), ("second", &mut { next })]).unwrap();
        assert_eq!(medians.map(|sample| sample.seconds), [3.0, 30.0]);
    }
}
