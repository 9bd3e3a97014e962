//! The current code resumes the state that each earlier release left behind.

use std::path::Path;

use ratified_compat::{Api, Backend, Programs, Release, Scenario};

fn current() -> Programs {
    Programs {
        ratifyd: ratified_tests::binary::ratifyd().to_owned(),
        job: Path::new(env!("CARGO_BIN_EXE_compat")).with_file_name("compat-job"),
    }
}

async fn resume(release: Release, backend: Backend) -> usize {
    Scenario::load(release, backend).await.resume(&current(), Api::Original).await
}

async fn resume_named(release: Release, backend: Backend) -> usize {
    Scenario::load(release, backend).await.resume(&current(), Api::Named).await
}

mod local {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_8c024a7_finish_exactly_once() {
        assert_eq!(resume(Release::First, Backend::Local).await, 15);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once() {
        assert_eq!(resume(Release::Second, Backend::Local).await, 18);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Local).await, 45);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_8c024a7_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::First, Backend::Local).await, 15);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Second, Backend::Local).await, 18);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Third, Backend::Local).await, 45);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Local).await, 46);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Fourth, Backend::Local).await, 46);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_sqlite_commits_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Sqlite).await, 9);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn parquet_sources_and_typed_ingest_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Parquet).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn redrives_resets_holds_and_budgets_of_e223ad2_still_apply() {
        assert_eq!(resume(Release::Fourth, Backend::Commands).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Local).await, 20);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_sqlite_commits_of_f88eb99_remember_their_target() {
        assert_eq!(resume(Release::Fifth, Backend::Sqlite).await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn parquet_sources_and_typed_ingest_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Parquet).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn redrives_seeks_and_budgets_of_f88eb99_still_apply() {
        assert_eq!(resume(Release::Fifth, Backend::Commands).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn json_arrays_and_earlier_snapshots_of_fc7afd28_resume() {
        assert_eq!(resume(Release::Sixth, Backend::Local).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn ingest_keeps_the_inputs_of_fc7afd28() {
        assert_eq!(resume(Release::Sixth, Backend::Parquet).await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn positions_heartbeats_and_clients_of_38e495b8_resume() {
        let scenario = Scenario::load(Release::Seventh, Backend::Local).await;
        let has_heartbeat = || scenario.holds("named-diskless-standby-decided/out/.claims", r#""beat":"#);
        assert!(has_heartbeat());
        assert!(scenario.holds("data", "joined.json line 10"));
        assert!(scenario.holds("data", "record 4 of the page at cursor 5"));
        assert!(scenario.holds("client/pending/refunds.pending", "restored"));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 3);
        assert!(!has_heartbeat());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn positions_pauses_and_standby_clients_of_ad0744ae_resume() {
        let scenario = Scenario::load(Release::Eighth, Backend::Local).await;
        for (path, text) in [
            ("named-paused-finished/out/.claims", r#""paused":"#),
            ("named-diskless-resumed-finished/out/.claims", r#""resumed":"#),
            ("named-diskless-resumed-finished/out/.claims", r#""has_parked":true"#),
            ("data", "(paused) fixture"),
            ("client/data", "(closed)"),
            ("client/data", "(stopped) lost commit"),
        ] {
            assert!(scenario.holds(path, text), "{text}");
        }
        assert_eq!(scenario.resume(&current(), Api::Original).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn stream_positions_and_stops_of_97c6e4c1_resume() {
        let scenario = Scenario::load(Release::Ninth, Backend::Local).await;
        assert!(scenario.holds("data", "\x05group"));
        assert!(scenario.holds("data", "has_other_records"));
        assert!(scenario.holds("named-diskless-resumed-finished/out/.claims", r#""summary":"#));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_sqlite_commits_and_spooled_letters_of_97c6e4c1_finish_exactly_once() {
        let scenario = Scenario::load(Release::Ninth, Backend::Sqlite).await;
        assert!(scenario.holds("named-direct-sqlite-committed/spool", "the row is listed in REJECT"));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_job_takes_over_from_a_killed_command_of_97c6e4c1() {
        let scenario = Scenario::load(Release::Ninth, Backend::Commands).await;
        let has_heartbeat = || scenario.holds("named-diskless-standby-finished/out/.claims", r#""command":"redrive""#);
        assert!(has_heartbeat());
        assert_eq!(scenario.resume(&current(), Api::Original).await, 1);
        assert!(!has_heartbeat());
    }
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_8c024a7_finish_exactly_once() {
        assert_eq!(resume(Release::First, Backend::Postgres).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once() {
        assert_eq!(resume(Release::Second, Backend::Postgres).await, 9);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Postgres).await, 15);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_8c024a7_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::First, Backend::Postgres).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Second, Backend::Postgres).await, 9);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn change_capture_of_6a97d1f_on_postgres15_finishes_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Cdc).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Postgres).await, 16);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_commits_and_mirrors_of_e223ad2_on_postgres15_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Cdc).await, 24);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Postgres).await, 9);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_coordinator_store_of_f88eb99_keeps_its_records() {
        assert_eq!(resume(Release::Fifth, Backend::PostgresStore).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_commits_and_mirrors_of_f88eb99_on_postgres15_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Cdc).await, 15);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn jobs_of_fc7afd28_remember_deletes_as_they_chose() {
        assert_eq!(resume(Release::Sixth, Backend::Postgres).await, 2);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sqlx_jobs_of_38e495b8_finish_exactly_once() {
        let scenario = Scenario::load(Release::Seventh, Backend::Postgres).await;
        for row in [
            "markers VALUES ('named-",
            "markers VALUES ('letters/",
            "markers VALUES ('table/",
            "markers VALUES ('escaped/",
            "state VALUES ('spool.",
            "state VALUES ('named-",
        ] {
            assert!(scenario.holds("server", &format!("ratified_sqlx_{row}")), "{row}");
        }
        assert_eq!(scenario.resume(&current(), Api::Original).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sql_jobs_of_ad0744ae_finish_exactly_once() {
        let scenario = Scenario::load(Release::Eighth, Backend::Postgres).await;
        for row in ["table@tenant/output", "moved/named-"] {
            assert!(scenario.holds("server", &format!("public.ratified_sqlx_markers VALUES ('{row}")), "{row}");
        }
        assert_eq!(scenario.resume(&current(), Api::Original).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn staged_commits_and_sql_jobs_of_97c6e4c1_finish_exactly_once() {
        let scenario = Scenario::load(Release::Ninth, Backend::Postgres).await;
        for row in ["markers VALUES ('writer/", "state VALUES ('spool."] {
            assert!(scenario.holds("server", &format!("ratified_sqlx_{row}")), "{row}");
        }
        assert_eq!(scenario.resume(&current(), Api::Original).await, 5);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn direct_commits_of_97c6e4c1_on_postgres15_finish_exactly_once() {
        assert_eq!(resume(Release::Ninth, Backend::Cdc).await, 56);
    }
}

mod mariadb {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn sql_jobs_of_97c6e4c1_finish_exactly_once() {
        let scenario = Scenario::load(Release::Ninth, Backend::MariaDb).await;
        let spool: String = "spool.".bytes().map(|byte| format!("{byte:02X}")).collect();
        assert!(scenario.holds("server", &format!("ratified_sqlx_state VALUES (UNHEX('{spool}")));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 19);
    }
}

mod s3 {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_8c024a7_finish_exactly_once() {
        assert_eq!(resume(Release::First, Backend::S3).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once() {
        assert_eq!(resume(Release::Second, Backend::S3).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::S3).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Second, Backend::S3).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::S3).await, 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::S3).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_bucket_source_of_fc7afd28_finishes_exactly_once() {
        assert_eq!(resume(Release::Sixth, Backend::S3).await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn ingest_keeps_the_inputs_of_38e495b8() {
        let scenario = Scenario::load(Release::Seventh, Backend::S3).await;
        for field in [r#""given": "../words""#, r#""objects":"#, r#""takes_any_text": true"#] {
            assert!(scenario.holds("inputs/out/_ingest-inputs", field), "{field}");
        }
        scenario.resume(&current(), Api::Original).await;
    }
}

mod kafka {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once() {
        assert_eq!(resume(Release::Second, Backend::Kafka).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Kafka).await, 12);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Second, Backend::Kafka).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Kafka).await, 25);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Kafka).await, 13);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_fc7afd28_finish_exactly_once() {
        assert_eq!(resume(Release::Sixth, Backend::Kafka).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_ad0744ae_finish_exactly_once() {
        let scenario = Scenario::load(Release::Eighth, Backend::Kafka).await;
        assert!(scenario.holds("server", r#""starts":"#));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 2);
    }
}

mod pulsar {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Pulsar).await, 9);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Pulsar).await, 11);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_commit_with_a_manifest_of_38e495b8_finishes_exactly_once() {
        let scenario = Scenario::load(Release::Seventh, Backend::Pulsar).await;
        assert!(scenario.holds("server", "manifest-1"));
        assert_eq!(scenario.resume(&current(), Api::Original).await, 1);
    }
}

mod nats {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once() {
        assert_eq!(resume(Release::Second, Backend::Nats).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Nats).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_35a2bae_finish_exactly_once_as_named_jobs() {
        assert_eq!(resume_named(Release::Second, Backend::Nats).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Nats).await, 7);
    }
}

mod etcd {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_cluster_and_an_interrupted_move_of_35a2bae_resume() {
        let scenario = Scenario::load(Release::Second, Backend::Etcd).await;
        assert_eq!(scenario.resume(&current(), Api::Original).await, 6);
        scenario.finish_move(&current()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_cluster_and_an_interrupted_move_of_6a97d1f_resume() {
        let scenario = Scenario::load(Release::Third, Backend::Etcd).await;
        assert_eq!(scenario.resume(&current(), Api::Original).await, 9);
        scenario.finish_move(&current()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_cluster_and_an_interrupted_move_of_e223ad2_resume() {
        let scenario = Scenario::load(Release::Fourth, Backend::Etcd).await;
        assert_eq!(scenario.resume(&current(), Api::Original).await, 10);
        scenario.finish_move(&current()).await;
    }
}

mod lake {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_delta_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Delta).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_iceberg_jobs_of_6a97d1f_finish_exactly_once() {
        assert_eq!(resume(Release::Third, Backend::Iceberg).await, 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_delta_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Delta).await, 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_iceberg_jobs_of_e223ad2_finish_exactly_once() {
        assert_eq!(resume(Release::Fourth, Backend::Iceberg).await, 5);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn killed_delta_jobs_of_f88eb99_finish_exactly_once() {
        assert_eq!(resume(Release::Fifth, Backend::Delta).await, 6);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn iceberg_jobs_of_fc7afd28_without_a_disk_finish_exactly_once() {
        assert_eq!(resume(Release::Sixth, Backend::Iceberg).await, 2);
    }
}
