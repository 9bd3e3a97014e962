//! What it costs a decision that rights are kept: in instructions, which hardly depend on what else the machine does.

use std::{fs, process::Command};

use ratified::{ApiOptions, CoordinatorApi, Credential};
use ratified_tests::{around::Around, binary, config::Config, process::Ratifyd};

use super::{
    Opened,
    table::{Aim, Figure},
};

/// What many decisions take more than few is what decisions take.
const FEW: u32 = 100;
const MANY: u32 = 500;

/// Instructions of the coordinator for begin, prepare and commit, with and without a table of rights.
pub(crate) async fn measure() -> Vec<Figure> {
    let (open, kept) = (cost(false).await, cost(true).await);
    println!("a decision, one caller, by callgrind:");
    println!("  whoever reaches it     {open:>9.0} instructions");
    println!("  by token and rights    {kept:>9.0} instructions");
    println!("  ratio                  {:>9.3}", kept / open);
    vec![Figure::new("instructions of a decision by token and rights against without", kept / open, Aim::AtMost(1.03))]
}

async fn cost(keeps_rights: bool) -> f64 {
    (instructions(keeps_rights, MANY).await - instructions(keeps_rights, FEW).await) / f64::from(MANY - FEW)
}

/// What a coordinator takes from its start to its end, with so many decisions between.
async fn instructions(keeps_rights: bool, decisions: u32) -> f64 {
    let mut ratifyd = Ratifyd::stopped(&Config::new());
    let mut options = ApiOptions::default().gather(false);
    if keeps_rights {
        let (token, table) = (ratifyd.side_dir().join("token"), ratifyd.side_dir().join("tokens.toml"));
        let mut issue = Command::new(binary::ratifyd());
        let issued = issue.args(["token", "bench", "--out"]).arg(&token).output().expect("a token is made");
        fs::write(&table, issued.stdout).expect("the table can be written");
        ratifyd.configure(&Config::new().with("token_file", format!("{:?}", table.display().to_string())));
        options = options.credential(Credential::token_file(&token));
    }
    let counts = ratifyd.side_dir().join("callgrind.out");
    let into = format!("--callgrind-out-file={}", counts.display());
    ratifyd.run_inside(Around::program(["valgrind", "--tool=callgrind", &into]));
    ratifyd.start_again().await;
    let api = CoordinatorApi::with_options(&ratifyd.url(), options).expect("a client");
    let caller = Opened::new(&api, "bench".to_owned()).await;
    for _ in 0..decisions {
        caller.decide().await;
    }
    ratifyd.terminate().await;
    let counts = fs::read_to_string(counts).expect("callgrind has counted");
    let total = counts.lines().find_map(|line| line.strip_prefix("totals: ")).expect("a sum");
    total.trim().parse().expect("a number of instructions")
}
