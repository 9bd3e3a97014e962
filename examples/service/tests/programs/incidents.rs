//! Three replicas answer every request while an operator follows the runbook.

use std::sync::mpsc::{self, RecvTimeoutError};

use super::*;

/// Fails like wrong SQL in a session of version 2, and otherwise only for the payment of 52 cents.
const FAULTS: &str = "
    CREATE FUNCTION fault() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('application_name') = 'v2' THEN PERFORM amount FROM balances; END IF;
        IF NEW.cents = 52 THEN RAISE insufficient_privilege USING MESSAGE = 'frozen account'; END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER fault BEFORE INSERT ON balances FOR EACH ROW EXECUTE FUNCTION fault()";

struct Deployment {
    replicas: Mutex<Vec<(Process, SocketAddr)>>,
    database: Postgres,
    api: Api,
}

impl Deployment {
    fn run(&self, args: &str) -> String {
        let output =
            self.api.command(&self.database).env("TAKEOVER_SECONDS", "2").args(args.split(' ')).output().unwrap();
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn roll_out(&self, version: &str) {
        for _ in 0..3 {
            let mut command = self.api.command(&self.database);
            command.env("PGAPPNAME", version);
            let new = Api::launch(command);
            let mut replicas = self.replicas.lock().unwrap();
            replicas.insert(0, new);
            let old = if replicas.len() > 3 { replicas.pop() } else { None };
            drop(replicas);
            if let Some((mut old, _)) = old {
                terminate(old.0.id());
                assert!(old.0.wait().unwrap().success());
            }
        }
    }

    fn get_all(&self, path: &str) -> Vec<Response> {
        self.replicas
            .lock()
            .unwrap()
            .iter()
            .map(|(_, address)| Request::new("GET", path, "").send(*address).unwrap())
            .collect()
    }

    fn until_parked(&self, cause: &str) {
        wait_for(cause, || self.get_all("/jobz").iter().all(|state| state.text().contains(cause)).then_some(()));
        let status = self.run("status");
        assert!(status.contains("parked") && status.contains(cause), "{status}");
    }

    fn go_through_incidents(&self) {
        let Self { database, api, .. } = self;
        api.pages.lock().unwrap().is_token_expired = true;
        api.publish(10);
        self.until_parked("HTTP 401");
        api.pages.lock().unwrap().is_token_expired = false;
        self.run("resume --yes");
        api.assert_booked(database);

        api.publish(5);
        self.until_parked("frozen account");
        self.run("skip --yes");
        assert_eq!(database.sql("SELECT content::jsonb ->> 'cents' FROM rejects"), "52");
        database.sql("UPDATE balances SET cents = cents + 52 WHERE customer = 'c3'");
        api.assert_booked(database);

        self.roll_out("v2");
        api.publish(5);
        self.until_parked("amount");
        self.roll_out("v1");
        api.assert_booked(database);

        api.publish(50);
        self.run("pause --yes --reason migration");
        let booked = database.sql("SELECT sum(cents) FROM balances");
        // This mode admits the web requests, and no writer.
        database.sql("BEGIN; LOCK balances IN EXCLUSIVE MODE NOWAIT; ALTER TABLE balances ADD note text; COMMIT");
        api.publish(5);
        self.roll_out("v3");
        assert_eq!(database.sql("SELECT sum(cents) FROM balances"), booked);
        self.run("resume --yes");
        api.assert_booked(database);

        self.run("pause --yes");
        database.sql(
            "BEGIN; DROP TABLE balances; CREATE TABLE balances (customer text PRIMARY KEY, cents bigint NOT NULL); \
             COMMIT",
        );
        self.run("seek --to start --yes");
        self.run("resume --yes");
        api.assert_booked(database);
    }
}

#[test]
fn three_replicas_answer_every_request_through_five_incidents() {
    let deployment = &Deployment { replicas: Mutex::default(), database: database(), api: Api::start(false, 0) };
    deployment.database.sql(FAULTS);
    deployment.run("seek --to start --yes");
    deployment.roll_out("v1");
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                assert!(deployment.get_all("/readyz").iter().all(|response| response.status == 200));
                assert!(
                    deployment.get_all("/balances/c1").iter().all(|response| [200, 404].contains(&response.status))
                );
            }
        });
        deployment.go_through_incidents();
    });
}

#[test]
fn the_last_page_may_gain_a_field() {
    let database = database();
    let items = Arc::new(Mutex::new(json!([{"customer": "ada", "cents": 1}])));
    let served = items.clone();
    let server = HttpProxy::start(move |_| {
        Ok(Response::new(200, "application/json", json!({"items": *served.lock().unwrap()}).to_string()))
    });
    let api = Api { server, pages: Arc::default() };
    api.first_deploy(&database);
    let _replica = api.replica(&database);
    let balance_after = |old: &str| {
        wait_for("a booking", || Some(database.sql("SELECT cents FROM balances")).filter(|cents| cents != old))
    };
    assert_eq!(balance_after(""), "1");
    *items.lock().unwrap() =
        json!([{"customer": "ada", "cents": 1, "fee": 0}, {"customer": "ada", "cents": 20, "fee": 0}]);
    assert_eq!(balance_after("1"), "21");
}
