//! A job and a hand-written loop on a WebSocket, with one payment in each message.

use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
    thread,
};

use anyhow::{Result, anyhow};
use ratified_compare::{Ratio, Report, Sample, interleave, measure};

use crate::{
    database::Database,
    input::{Defects, Input},
    options::Options,
    source::{Source, accept},
};

fn load(database: &Database, input: &Input, args: &[&str]) -> Result<Sample> {
    database.reset();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("ws://{}", listener.local_addr()?);
    let lines = BufReader::new(input.file.reopen()?).lines();
    let server = thread::spawn(move || {
        let mut socket = accept(&listener)?;
        for line in lines {
            socket.write(line?.into())?;
        }
        socket.close(None)?;
        // It stays open until the client has read everything.
        anyhow::Ok(socket)
    });
    let sample = measure(&database.command(&url, args))?;
    server.join().map_err(|_| anyhow!("the feed's thread panicked"))??;
    database.check(&input.expected)?;
    Ok(sample)
}

pub(crate) fn backlog(database: &Database, handler: &str, options: &Options, report: &mut Report) -> Result<()> {
    let name = format!("{}, {handler}, feed", database.name);
    let input = Input::for_a_round(options, Source::File, Defects::default(), |input| {
        load(database, input, &[handler, "job"])
    })?;
    let mut job = || load(database, &input, &[handler, "job"]);
    let mut by_hand = || load(database, &input, &[handler, "follow-loop"]);
    let [job, by_hand] = interleave(options.rounds, [("job", &mut job), ("loop", &mut by_hand)])?;
    let target = if handler == "batch" { 1.0 } else { 0.97 };
    report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), target);
    report.at_most(&format!("{name}, peak MiB"), job.peak_mib, 64.0);
    if handler == "batch" {
        let smaller = load(database, &Input::write(input.records / 10, Defects::default())?, &[handler, "job"])?;
        println!("{name}, peak MiB at a tenth of the backlog: {:.0}", smaller.peak_mib);
    }
    Ok(())
}
