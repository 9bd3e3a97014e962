//! Servers and clients that stop responding without closing their connections.

use std::{
    fmt::{Debug, Write as _},
    net::TcpListener,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified::{Cause, Committed, SinkCommitter as _, job::Source};
use ratified_postgres::{Database, PostgresSource, Staging, tokio_postgres::Config};
use ratified_postgres_connect::set_network_defaults;
use ratified_servers::{Cutter, Postgres, cutter::Side};
use tracing::{Event, Level, Metadata, Subscriber, field::Field, span};

use crate::{
    site::{Place, open, stage, txn},
    source::{read_all, source},
};

const SETTINGS: &str = "concat_ws(' ', current_setting('tcp_keepalives_idle'), \
    current_setting('tcp_keepalives_interval'), current_setting('tcp_keepalives_count'), \
    current_setting('tcp_user_timeout'))";
const EXPECTED_SETTINGS: &str = "10 10 3 40000";

#[test]
fn network_defaults_yield_to_the_url_and_fit_into_the_timeout() {
    for (parameters, total, expected) in [
        ("host=a", 60, (5, 15, 5, 3)),
        ("host=a,b", 4, (2, 15, 5, 3)),
        ("host=a connect_timeout=9 keepalives_idle=8 keepalives_interval=7 keepalives_retries=6", 60, (9, 8, 7, 6)),
    ] {
        let mut config: Config = parameters.parse().unwrap();
        set_network_defaults(&mut config, Duration::from_secs(total));
        let found = (
            config.get_connect_timeout().unwrap().as_secs(),
            config.get_keepalives_idle().as_secs(),
            config.get_keepalives_interval().unwrap().as_secs(),
            config.get_keepalives_retries().unwrap(),
        );
        assert_eq!(found, expected, "{parameters}");
    }
}

#[tokio::test]
async fn a_silent_first_host_is_skipped_and_then_tried_last() {
    let server = Postgres::start();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = server.url().replace('@', &format!("@{},", silent.local_addr().unwrap()));
    let database = Database::new(&format!("{url}&connect_timeout=1&options=-c%20my.setting%3D1")).unwrap();
    for _ in 0..2 {
        database.run("SHOW my.setting").await.unwrap();
    }
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
}

#[tokio::test]
async fn the_login_to_a_single_host_may_outlast_the_connect_timeout() {
    let server = Postgres::start_with(&[("pre_auth_delay", "2")]);
    Database::new(&format!("{}&connect_timeout=1", server.url())).unwrap().run("SELECT").await.unwrap();
}

/// Collects the text of warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(text, "{field}={value:?} ").unwrap());
        self.0.lock().unwrap().push(text);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[tokio::test]
async fn a_silent_server_is_named_in_one_warning_and_in_the_error() {
    let server = Postgres::start();
    let network = Cutter::start(server.address());
    let database = Database::new(&server.url_at(network.address())).unwrap();
    let warnings = Warnings::default();
    let _subscribed = tracing::subscriber::set_default(warnings.clone());
    network.hold_from("never answered");
    let (result, ()) = tokio::join!(database.run("SELECT 'never answered'"), async {
        while network.stopped() == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::pause();
    });
    let address = network.address().to_string();
    let error = result.unwrap_err().to_string();
    assert!(error.contains(&format!("no response within 60s from {address}")), "{error}");
    let warnings = warnings.0.lock().unwrap();
    assert!(matches!(warnings.as_slice(), [only] if only.contains(&address)), "{warnings:?}");
}

#[tokio::test]
async fn a_source_names_its_silent_server() {
    let server = Postgres::start();
    let network = Cutter::start(server.address());
    network.hold(&[Side::Server], "");
    let database = Database::new(&server.url_at(network.address())).unwrap().timeout(Duration::from_millis(300));
    let source = PostgresSource::new(database.unwrap(), "SELECT 1 AS id", "id", |_| Ok::<_, Cause>(()));
    let error = source.unwrap().seek(None).await.unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains(&network.address().to_string()), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_watches_for_a_vanished_client_in_the_transactions_of_sinks_and_sources() {
    let place = Place::new();
    place.server.sql(&format!(
        "CREATE TABLE seen (id serial, settings text); \
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN INSERT INTO public.seen (settings) VALUES ({SETTINGS}); RETURN NEW; END $$; \
         CREATE TRIGGER note BEFORE INSERT ON {}.low FOR EACH ROW EXECUTE FUNCTION note()",
        place.name
    ));
    let (committer, mut writer) = open(&place.sink(Staging::Prepared)).await;
    let handle = stage(&mut writer, &txn(1), &[1]).await;
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(place.server.sql("SELECT settings FROM seen"), EXPECTED_SETTINGS);

    let mut source = source(&place.server, &format!("SELECT id, {SETTINGS} AS note FROM seen"), "id");
    source.seek(None).await.unwrap();
    assert_eq!(read_all(&mut source, 10).await.unwrap(), [EXPECTED_SETTINGS]);
}
