//! The job of `src/migration`: it loads the numbers in `input.txt` into the table that has its name. Any other line is
//! a dead letter. It prints a line for each commit.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `STATE` | `destination`, `directory` or `coordinator` |
//! | `FOLLOW`, `STANDBY` | Set to enable that option |
//! | `COMMAND` | The command line. Default: `run` |

use std::{env, process, process::ExitCode, time::Duration};

use clap::Parser;
use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobCommand, Pipeline},
    prelude::*,
};
use serde::Serialize;
use sqlx::{AssertSqlSafe, Executor as _, MySqlPool, PgPool};

use crate::{
    name,
    named::{extended::observer, identifier},
    paths::Point,
    variable,
};

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<JobCommand>,
}

#[derive(Serialize)]
struct Row {
    n: i64,
}

pub(super) async fn run(sink: &str) {
    let letters = format!("{}_letters", identifier());
    macro_rules! on_pool {
        ($pool:ty) => {{
            let pool = <$pool>::connect(&variable("SERVER")).await.unwrap();
            let sink = SqlSink::batch(&pool, &identifier(), |db, rows: &[Row]| {
                Box::pin(async move {
                    db.execute(AssertSqlSafe(insert(rows))).await?;
                    Ok(())
                })
            });
            launch(rows().sink(sink).dead_letters(SqlSink::dead_letters(&pool, &letters))).await
        }};
    }
    match sink {
        "sqlx" => on_pool!(PgPool),
        "mysql" => on_pool!(MySqlPool),
        "tables" => {
            let database = Database::new(&variable("SERVER")).unwrap();
            let sink = PostgresSink::table(&database, &identifier());
            launch(rows().sink(sink).dead_letters(PostgresSink::table(&database, &letters))).await;
        }
        other => panic!("unknown sink {other}"),
    }
}

fn rows() -> Pipeline<LineSource, Row> {
    let source = LineSource::new("input.txt").follow(env::var_os("FOLLOW").is_some());
    Job::named(name()).source(source).parse(|line: &String| Ok(Row { n: line.parse()? }))
}

fn insert(rows: &[Row]) -> String {
    let values: Vec<_> = rows.iter().map(|row| format!("({})", row.n)).collect();
    format!("INSERT INTO {} (n) VALUES {}", identifier(), values.join(", "))
}

async fn launch<S: TwoPhaseSink>(job: JobBuilder<LineSource, S>) {
    let job = match variable("STATE").as_str() {
        "destination" => job.state_in_destination(),
        "directory" => job.state_dir("state"),
        "coordinator" => job.coordinator(variable("COORDINATOR")),
        other => panic!("unknown STATE {other}"),
    };
    let job = match env::var_os("STANDBY") {
        Some(_) => job.standby(true).standby_timeout(Duration::from_secs(3)),
        None => job,
    };
    let kill = observer(env::var("KILL_SKIP").map_or(0, |count| count.parse().unwrap()));
    let observe = move |point| {
        if point == Point::LocallyCommitted {
            eprintln!("compat-job has committed");
        }
        kill(point);
    };
    let job = job.sink_options(|options| options.on_point(observe)).checkpoint_interval(Duration::from_millis(20));
    let arguments = env::var("COMMAND").unwrap_or_else(|_| "run".to_owned());
    let exit = job.run_command(Arguments::parse_from(arguments.split(' ')).command).await;
    process::exit((0..=u8::MAX).find(|code| ExitCode::from(*code) == exit).unwrap().into());
}
