//! What it costs that nobody on the way can listen in.

use std::{path::Path, time::Duration};

use ratified::{ApiOptions, ClientQuery, CoordinatorApi, Tls};
use ratified_servers::Authority;
use ratified_tests::{config::Config, poll, process::Ratifyd};

use super::{
    client, median,
    single::{callers, decide_for},
    table::{Aim, Figure},
};

/// Decisions per second over TLS 1.3 and without, in turn in every round. Connections are kept, as the SDK does.
pub(crate) async fn measure(plain: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let mut secure = Ratifyd::stopped(&Config::new());
    let (authority, dir) = (Authority::new("ca"), secure.side_dir().to_owned());
    let (own, ca) = (authority.issue(&dir, "own", &["127.0.0.1"]), dir.join("ca.pem"));
    authority.write(&ca);
    let quoted = |path: &Path| format!("{:?}", path.display().to_string());
    let config = Config::new().with("tls_certificate", quoted(&own.certificate)).with("tls_key", quoted(&own.key));
    secure.configure(&config);
    secure.spawn();
    secure.until_listening().await;
    let options = ApiOptions::default().gather(false).tls(Tls::default().only_ca(ca));
    let url = secure.url().replacen("http:", "https:", 1);
    let api = CoordinatorApi::with_options(&url, options).expect("a client");
    poll::until("the store to be loaded", || async { api.clients(&ClientQuery::default()).await.ok() }).await;

    let hidden = callers(&api, "tls").await;
    let open = callers(&client(&plain.url(), false), "tls").await;
    let (mut rates, mut ratios) = ((Vec::new(), Vec::new()), Vec::new());
    for _ in 0..rounds {
        let (over_tls, without) = (decide_for(&hidden, round).await, decide_for(&open, round).await);
        rates.0.push(over_tls);
        rates.1.push(without);
        ratios.push(over_tls / without);
    }
    let ratio = median(ratios);
    println!("single calls over TLS 1.3, {rounds} rounds of {round:?}, medians:");
    println!("  over TLS             {:>9.0} decisions/s", median(rates.0));
    println!("  without              {:>9.0} decisions/s", median(rates.1));
    println!("  ratio                {ratio:>9.3}");
    vec![Figure::new("decisions per second over TLS, against without", ratio, Aim::None)]
}
