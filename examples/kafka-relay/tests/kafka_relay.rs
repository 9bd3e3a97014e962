//! The relay as a user runs it: again and again, with more purchases in between.
#![allow(clippy::unwrap_used, reason = "test code")]

mod kafka {
    use std::{process::Command, time::Duration};

    use ratified_coordinator::{Config, Coordinator};
    use ratified_servers::{Kafka, Postgres};
    use rdkafka::{
        ClientConfig,
        producer::{BaseProducer, BaseRecord, Producer as _},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn every_purchase_is_in_the_topic_and_in_the_database_once() {
        let (dir, kafka, server) = (tempfile::tempdir().unwrap(), Kafka::start(), Postgres::start());
        let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
        let run = |args: &[&str]| {
            let mut job = Command::new(env!("CARGO_BIN_EXE_kafka-relay"));
            job.args(["--brokers", &kafka.brokers(), "--until-end"]).args(args).current_dir(dir.path());
            let output =
                job.env("DATABASE_URL", server.url()).env("RATIFYD_URL", coordinator.base_url()).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).unwrap()
        };
        for topic in ["purchases", "sales"] {
            kafka.create_topic(topic, 1, &[]);
        }

        let bought =
            [r#"{"basket":1,"product":95,"cents":50}"#, r#"{"basket":1}"#, r#"{"basket":2,"product":97,"cents":1005}"#];
        produce(&kafka.brokers(), &bought);
        assert_eq!(run(&["--first-start"]), "3 purchases read, 1 transactions committed\n");
        assert_eq!(run(&[]), "0 purchases read, 0 transactions committed\n");
        produce(&kafka.brokers(), &[r#"{"basket":3,"product":98,"cents":99}"#]);
        assert_eq!(run(&[]), "1 purchases read, 1 transactions committed\n");

        let sales = kafka.consume_committed("sales").into_iter().map(|sale| (sale.key.unwrap(), sale.value.unwrap()));
        let expected = [
            ("1", r#"{"cents":50,"product":95}"#),
            ("2", r#"{"cents":1005,"product":97}"#),
            ("3", r#"{"cents":99,"product":98}"#),
        ];
        assert_eq!(sales.collect::<Vec<_>>(), expected.map(|(basket, sale)| (basket.to_owned(), sale.to_owned())));
        assert_eq!(server.sql("SELECT * FROM sale ORDER BY basket"), "1|95|50\n2|97|1005\n3|98|99");
        let refused = "purchases-0@1|missing field `product` at line 1 column 12";
        assert_eq!(server.sql("SELECT * FROM refused"), refused);
        coordinator.shutdown().await.unwrap();
    }

    fn produce(brokers: &str, purchases: &[&str]) {
        // One batch, so that no checkpoint can fall between the purchases.
        let producer: BaseProducer =
            ClientConfig::new().set("bootstrap.servers", brokers).set("linger.ms", "1000").create().unwrap();
        for purchase in purchases {
            producer.send(BaseRecord::<(), str>::to("purchases").payload(purchase)).unwrap();
        }
        producer.flush(Duration::from_secs(30)).unwrap();
    }
}
