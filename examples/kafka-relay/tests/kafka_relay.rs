//! Runs the relay as a user would: several times, with more purchases in between.
#![allow(clippy::unwrap_used, reason = "test code")]

mod kafka {
    use std::{process::Command, time::Duration};

    use ratified::{job::Job, sinks::file::FileSink};
    use ratified_coordinator::{Config, Coordinator};
    use ratified_kafka::{Brokers, KafkaGroup};
    use ratified_postgres::{Database, PostgresSink};
    use ratified_servers::{Kafka, Postgres, process::wait_for};
    use rdkafka::{
        ClientConfig,
        producer::{BaseProducer, BaseRecord, Producer as _},
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn every_purchase_is_in_the_topic_and_in_the_database_once() {
        let dir = tempfile::tempdir().unwrap();
        let kafka = Kafka::start();
        let server = Postgres::start();
        let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
        let run = |args: &[&str]| {
            let mut job = Command::new(env!("CARGO_BIN_EXE_kafka-relay"));
            job.args(["--brokers", &kafka.brokers(), "--until-end"]).args(args).current_dir(dir.path());
            job.env("RATIFY_URL", coordinator.base_url());
            let output = job.env("DATABASE_URL", server.url()).output().unwrap();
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

    #[tokio::test(flavor = "multi_thread")]
    async fn the_workers_of_a_group_share_a_table_and_a_dead_letter_directory() {
        #[derive(serde::Deserialize, serde::Serialize)]
        struct Row {
            id: i32,
        }
        let dir = tempfile::tempdir().unwrap();
        let kafka = Kafka::shared();
        let server = Postgres::start();
        let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
        let topic = format!("ids-{}", std::process::id());
        let rejects = dir.path().join("rejects");
        kafka.create_topic(&topic, 3, &[]);
        server.sql("CREATE TABLE ids (id int CHECK (id > 0))");
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", kafka.brokers())
            .set("enable.idempotence", "true")
            .create()
            .unwrap();
        let mut workers = Vec::new();
        for last in [3, 6] {
            let job = Job::named(&topic)
                .source(KafkaGroup::new(Brokers::new(&kafka.brokers()).unwrap(), [&topic]).unwrap().json::<Row>())
                .sink(PostgresSink::table(&Database::new(&server.url()).unwrap(), "ids"))
                .dead_letters(FileSink::json(&rejects))
                .checkpoint_interval(Duration::from_millis(200))
                .coordinator(coordinator.base_url());
            workers.push((job.stop_handle(), tokio::spawn(job.run())));
            for id in (last - 2..=last).flat_map(|id: i32| [-id, id]) {
                let value = format!(r#"{{"id":{id}}}"#);
                producer.send(BaseRecord::<(), str>::to(&topic).partition(id.abs() % 3).payload(&value)).unwrap();
            }
            producer.flush(Duration::from_secs(60)).unwrap();
            wait_for("the rows", || {
                std::thread::sleep(Duration::from_millis(200));
                (server.sql("SELECT count(DISTINCT id) FROM ids") == last.to_string()).then_some(())
            });
        }
        for (stop, worker) in workers {
            stop.stop();
            worker.await.unwrap().unwrap();
        }
        assert_eq!(server.sql("SELECT array_agg(id ORDER BY id) FROM ids"), "{1,2,3,4,5,6}");
        let files = std::fs::read_dir(&rejects).unwrap().map(|entry| entry.unwrap().path());
        let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
        let letters: String = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
        assert_eq!([1, 2, 3, 4, 5, 6].map(|id| letters.matches(&format!(":-{id}}}")).count()), [1; 6], "{letters}");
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
