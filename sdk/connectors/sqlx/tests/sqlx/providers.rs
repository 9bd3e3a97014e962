//! Hosted databases: a gateway's own errors, an address that leads to a standby, and servers that only speak the
//! protocol.

use ratified::{job::ChannelSender, prelude::*};
use ratified_servers::{
    SqlServer,
    gateway::{Gateway, Refusal},
};

use crate::{
    bank::{Bank, Db, Payment, booking, payments, until},
    drivers::Pool,
};

on_every_driver!(hosted:
    a_running_job_waits_for_its_gateway,
    a_lagging_standby_is_no_lost_output,
    an_imitation_is_refused_at_the_start,
);

fn behind_gateway<DB: Db>(bank: &Bank<DB>) -> (Gateway, Pool<DB>) {
    let server = bank.server.lock().unwrap().address();
    let gateway = Gateway::start(server);
    let mut url = bank.url().replace(&server.to_string(), &gateway.address().to_string());
    if !DB::IS_POSTGRES {
        url += "?ssl-mode=disabled";
    }
    (gateway, Pool::new(&url))
}

async fn send(sender: &mut ChannelSender<Payment, i64>, ids: std::ops::Range<i64>) {
    for payment in payments(ids) {
        sender.send(payment.id, payment).await.unwrap();
    }
}

async fn a_running_job_waits_for_its_gateway<DB: Db>(bank: Bank<DB>) {
    let (gateway, pool) = behind_gateway(&bank);
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(10);
    let job = Job::named("payments").source(source.keep_copies()).sink(booking(&pool));
    let running = job.state_in_destination().stop_on_signals(false).run();
    let outage = async {
        send(&mut sender, 0..2).await;
        sender.until_durable(&1).await.unwrap();
        let refusal = match DB::IS_POSTGRES {
            true => Refusal::Postgres("XX000", "Couldn't connect to compute node"),
            false => Refusal::MySql(9501, "Timed-out waiting to acquire database connection"),
        };
        gateway.refuse(Some(refusal));
        send(&mut sender, 2..4).await;
        until(|| gateway.refused() > 2).await;
        gateway.refuse(None);
        drop(sender);
        Ok(())
    };
    tokio::try_join!(running, outage).unwrap();
    assert_eq!(bank.totals(), [4; 3]);
}

async fn a_lagging_standby_is_no_lost_output<DB: Db>(bank: Bank<DB>) {
    let (gateway, pool) = behind_gateway(&bank);
    let primary = bank.server.lock().unwrap().address();
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(10);
    let job = Job::named("payments").source(source.keep_copies()).sink(booking(&pool));
    let running = job.state_in_destination().stop_on_signals(false).run();
    let failover = async {
        send(&mut sender, 0..2).await;
        sender.until_durable(&1).await.unwrap();
        let standby = frozen_copy(&bank);
        send(&mut sender, 2..4).await;
        sender.until_durable(&3).await.unwrap();
        gateway.lead_to(standby.address());
        let connections = gateway.connections();
        send(&mut sender, 4..6).await;
        until(|| gateway.connections() > connections + 3).await;
        gateway.lead_to(primary);
        drop(sender);
        Ok(())
    };
    tokio::try_join!(running, failover).unwrap();
    assert_eq!(bank.totals(), [6; 3]);
}

/// A read-only server that has the bank as it is now.
fn frozen_copy<DB: Db>(bank: &Bank<DB>) -> SqlServer {
    if let SqlServer::Postgres(primary) = &*bank.server.lock().unwrap() {
        let standby = primary.standby();
        standby.fall_behind(primary);
        return SqlServer::Postgres(standby);
    }
    let replica = SqlServer::mariadb();
    let mut statements = String::new();
    for table in bank.sql("SHOW TABLES").lines() {
        let definition = bank.sql(&format!("SHOW CREATE TABLE {table}")).replace("\\n", " ");
        statements += &format!("{};", definition.split_once('|').unwrap().1);
    }
    let rows = bank
        .sql("SELECT CONCAT('(0x', HEX(name), ', 0x', HEX(value), ')') FROM ratified_sqlx_markers WHERE value <> ''");
    statements +=
        &format!("INSERT INTO ratified_sqlx_markers VALUES {}; SET GLOBAL read_only = 1", rows.replace('\n', ","));
    replica.create(&bank.schema, &statements);
    replica
}

async fn an_imitation_is_refused_at_the_start<DB: Db>(bank: Bank<DB>) {
    let refusal = async |url: &str| {
        let job = Job::named("payments").source(ratified::job::MemorySource::new(payments(0..2)));
        let job = job.sink(booking(&Pool::<DB>::new(url))).state_in_destination().stop_on_signals(false);
        job.run().await.unwrap_err().to_string()
    };
    if DB::IS_POSTGRES {
        bank.sql("CREATE FUNCTION version() RETURNS text LANGUAGE sql AS $$ SELECT 'CockroachDB CCL v25.2.0' $$");
        let error = refusal(&format!("{}%2Cpg_catalog", bank.url())).await;
        assert!(error.contains("the server is CockroachDB"), "{error}");
    } else if std::env::var_os("MYSQL_BIN").is_none() {
        // Only MariaDB can report another version.
        for (version, product) in [("8.0.11-TiDB-v8.5.0", "TiDB"), ("8.0.40-Vitess", "Vitess")] {
            if let SqlServer::MariaDb(server) = &mut *bank.server.lock().unwrap() {
                server.restart_with(&[&format!("--version={version}")]);
            }
            let error = refusal(&bank.url()).await;
            assert!(error.contains(&format!("the server is {product}")), "{error}");
        }
    }
    assert_eq!(bank.totals(), [0; 3]);
}
