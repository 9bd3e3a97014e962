//! How long pages of lists take with 100,000 clients, next to a call that looks at nothing.

use std::time::Instant;

use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    client, crowd,
    table::{Aim, Figure},
};

const PAGES: usize = 500;

/// The 95th of a hundred pages of 100, all over the list.
pub(crate) async fn measure() -> Vec<Figure> {
    let ratifyd = Ratifyd::start(Config::new()).await;
    crowd::fill(&client(&ratifyd.url(), false)).await;
    let nothing = slow(&ratifyd, |_| "/v1".to_owned()).await;
    println!("a page of 100 with {} clients, the 95th of 100 by how long it takes:", crowd::CLIENTS);
    println!("  a call that looks at nothing {nothing:>6.2} ms");
    let place = |page: usize| format!("crowd.{}", page as u64 * crowd::CLIENTS / PAGES as u64);
    let lists: [(&str, &(dyn Fn(usize) -> String + Sync)); 4] = [
        ("clients", &|page| format!("/v1/clients?pageSize=100&pageToken={}", place(page))),
        ("clients of a prefix", &|page| format!("/v1/clients?pageSize=100&prefix={}", place(page))),
        ("transactions", &|page| format!("/v1/txns?pageSize=100&clientPrefix={}", place(page))),
        ("stuck", &|_| "/v1/stuck?pageSize=100".to_owned()),
    ];
    let mut figures = Vec::new();
    for (name, path) in lists {
        let took = slow(&ratifyd, path).await;
        println!("  {name:<28} {took:>6.2} ms, ratio {:>6.1}", took / nothing);
        figures.push(Figure::new(format!("a page of 100 {name} with 100,000 clients, ms"), took, Aim::None));
    }
    figures
}

/// Milliseconds.
async fn slow(ratifyd: &Ratifyd, path: impl Fn(usize) -> String) -> f64 {
    let raw = ratifyd.raw();
    let mut took = Vec::new();
    for page in 0..PAGES {
        let began = Instant::now();
        raw.get(&path(page)).await.ok(200);
        took.push(began.elapsed());
    }
    took.sort();
    took[PAGES * 95 / 100].as_secs_f64() * 1000.0
}
