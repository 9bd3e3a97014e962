//! Tokens, permissions and TLS.

use ratified::{Credential, client::Tls, prelude::*};
use ratified_servers::process::wait_for;
use tempfile::tempdir;

use crate::{Broker, numbers, write};

fn secured(broker: &Broker, credential: Credential) -> Pulsar {
    let [url, admin_url] = broker.tls_urls();
    Pulsar::new(&url, &admin_url).unwrap().tls(Tls::default().only_ca(broker.authority())).credential(credential)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_permissions_suffice_and_a_token_is_renewed_in_place() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let namespace = broker.create_namespace();
    let file = dir.path().join("token");
    let [from, to] = ["from", "to"].map(|name| format!("{namespace}/{name}"));
    [&from, &to].iter().for_each(|topic| broker.create_named_topic(topic, 2));
    let role = namespace.replace('/', "-");
    std::fs::write(&file, broker.token(&role, 600)).unwrap();
    let job = || {
        let pulsar = secured(&broker, Credential::token_file(&file));
        let job = Job::named("relay").source(PulsarSource::<u64>::json(&pulsar, &from).unwrap());
        job.sink(PulsarSink::json(&pulsar, &to).unwrap()).state_dir(dir.path().join("state"))
    };
    let error = job().run().await.unwrap_err().to_string();
    assert!(error.contains("AuthorizationError"), "{error}");
    broker.admin("POST", &format!("v2/namespaces/{namespace}/permissions/{role}"), r#"["produce", "consume"]"#);
    broker.topic_admin(
        "POST",
        "pulsar/system/transaction_coordinator_assign",
        &format!("/permissions/{role}"),
        r#"["produce"]"#,
    );

    let short = broker.token(&role, 10);
    std::fs::write(&file, &short).unwrap();
    let job = job();
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    let relay = |number: u64| {
        broker.produce(&from, 1, [number]);
        wait_for("the message", || (running.is_finished() || broker.count(&to) > number).then_some(()));
    };
    relay(0);
    std::fs::write(dir.path().join("next"), broker.token(&role, 600)).unwrap();
    std::fs::rename(dir.path().join("next"), &file).unwrap();
    // Until the broker has seen the first token expire, and has asked for another.
    tokio::time::sleep(std::time::Duration::from_secs(13)).await;
    relay(1);
    stop.stop();
    assert_eq!((running.await.unwrap().unwrap().restarts, numbers(&broker, &to)), (0, vec![0, 1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_token_or_an_unknown_authority_stops_the_job() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let wrong = secured(&broker, Credential::token("not.a.token"));
    for (pulsar, expected) in [(wrong.clone(), "check the credential"), (wrong.tls(Tls::default()), "Pulsar::tls")] {
        let error =
            write(vec![1], PulsarSink::json(&pulsar, &topic).unwrap(), dir.path()).run().await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("not.a.token"), "{error}");
    }
}
