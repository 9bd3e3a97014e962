//! Jobs that authenticate with tokens or certificates, against a coordinator that enforces permissions.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::{fs, path::PathBuf, time::Duration};

use ratified::{
    ApiError, ApiOptions, Client, ClientName, CoordinatorApi, Credential, RuntimeError, TxnId,
    client::Tls,
    protocol::{BeginRequest, Code},
};
use ratified_coordinator::{ClientAuth, issue_token};
use ratified_protocol::{Incarnation, OpenRequest};
use ratified_servers::Authority;
use support::{World, name};
use tempfile::TempDir;
use tokio::task::JoinSet;
use uuid::Uuid;

/// The coordinator's token file, and the files that hold the callers' tokens.
struct TokenFile {
    dir: TempDir,
    text: String,
}

impl TokenFile {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), text: String::new() }
    }

    /// Adds a caller with the permissions that a job of this name needs. Returns the path of its token.
    fn add_caller(&mut self, name: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        self.text.push_str(&issue_token(&name.parse().unwrap(), &file).unwrap());
        self.write();
        file
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("tokens.toml")
    }

    fn write(&self) {
        fs::write(self.file(), &self.text).unwrap();
    }

    async fn world(&self) -> World {
        World::with(|config| config.token_file = Some(self.file())).await
    }
}

fn api(world: &World, credential: Credential) -> CoordinatorApi {
    let options = ApiOptions::default().credential(credential).call_deadline(Duration::from_secs(20));
    CoordinatorApi::with_options(&format!("http://{}", world.addr()), options).unwrap()
}

async fn open(api: &CoordinatorApi, client: &ClientName) -> Result<ratified::Epoch, ApiError> {
    let incarnation = Incarnation::new(Uuid::new_v4());
    let request = OpenRequest { incarnation, owner: None, create: true, generation: None, if_epoch: None };
    Ok(api.open(client, &request).await?.epoch)
}

#[tokio::test]
async fn a_job_runs_with_the_token_of_its_sink_and_no_other() {
    let mut tokens = TokenFile::new();
    let sink = name().to_string();
    let own = tokens.add_caller(&sink);
    let other = tokens.add_caller("other");
    let world = tokens.world().await;
    let open = async |api| world.builder_at(api).first_start(true).open(name(), None, []).await;
    let Err(RuntimeError::Coordinator(error)) = open(world.api()).await else { panic!("nobody knows who asks") };
    assert_eq!(error.code(), Some(Code::Unauthenticated));
    let strange = open(api(&world, Credential::token_file(other))).await;
    assert!(matches!(strange, Err(RuntimeError::Coordinator(ApiError::PartlyHidden { call: "clients", .. }))));
    let job = open(api(&world, Credential::token_file(own))).await.unwrap();
    job.close().await.unwrap();
}

#[tokio::test]
async fn a_job_that_may_not_see_all_clients_of_its_sink_does_not_start() {
    let mut tokens = TokenFile::new();
    let file = tokens.add_caller("first-worker");
    tokens.text = tokens.text.replace("\"first-worker.*\"", &format!("\"{}.0\"", name()));
    tokens.write();
    let world = tokens.world().await;
    let opened = world.builder_at(api(&world, Credential::token_file(file))).first_start(true).open(name(), None, []);
    let Err(RuntimeError::Coordinator(error)) = opened.await else { panic!("it must not start") };
    assert!(matches!(error, ApiError::PartlyHidden { call: "clients", .. }), "{error}");
}

/// In a shared batch, one caller's request would be checked against the other caller's permissions.
#[tokio::test]
async fn callers_with_different_tokens_never_share_a_request() {
    let mut tokens = TokenFile::new();
    let files = [tokens.add_caller("a"), tokens.add_caller("b")];
    let world = tokens.world().await;
    let mut begun = JoinSet::new();
    for n in 0..64_u128 {
        let who = ["a", "b"][(n % 2) as usize];
        let api = api(&world, Credential::token_file(&files[(n % 2) as usize]));
        begun.spawn(async move {
            let client: ClientName = format!("{who}.{n}").parse().unwrap();
            let epoch = Some(open(&api, &client).await?);
            let id = Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0000_0000_0000 | n);
            let id: TxnId = id.to_string().parse().unwrap();
            api.begin(&client, id, &BeginRequest { epoch, ..Default::default() }).await
        });
    }
    while let Some(begun) = begun.join_next().await {
        begun.unwrap().unwrap();
    }
}

/// Follows the operator's steps: add the new token to the token file, give it to the job, then remove the old token.
#[tokio::test]
async fn a_token_is_rotated_without_a_failed_call() {
    let mut tokens = TokenFile::new();
    let file = tokens.add_caller("job");
    let world = tokens.world().await;
    let client = "job.0".parse().unwrap();
    let reloader = world.coordinator.as_ref().unwrap().reloader();
    let job = api(&world, Credential::token_file(&file));
    open(&job, &client).await.unwrap();
    let old = fs::read_to_string(&file).unwrap();

    let first = tokens.text.clone();
    let next = tokens.add_caller("next");
    tokens.text = tokens.text.replace("\"next\", \"next.*\"", "\"job\", \"job.*\"");
    tokens.write();
    let known = api(&world, Credential::token_file(&next));
    while known.version().await.is_err() {
        reloader.reload();
        open(&job, &client).await.unwrap();
    }
    fs::rename(&next, &file).unwrap();
    tokens.text = tokens.text.replace(&first, "");
    tokens.write();
    let removed = || api(&world, Credential::token(old.clone()));
    while removed().version().await.is_ok() {
        reloader.reload();
        open(&job, &client).await.unwrap();
    }
    open(&job, &client).await.unwrap();
}

#[tokio::test]
async fn a_job_authenticates_by_certificate_and_reloads_a_new_one_and_a_new_authority_without_a_restart() {
    let tokens = TokenFile::new();
    let directory = tokens.dir.path();
    let permissions = "[[certificate]]\nname = \"job\"\nuri = \"spiffe://example/job\"\nwrite = [\"job.*\"]\n";
    fs::write(tokens.file(), permissions).unwrap();
    let old = Authority::new("old");
    let next = Authority::new("next");
    let own = old.issue(directory, "own", &["127.0.0.1"]);
    let job = old.issue(directory, "job", &["spiffe://example/job"]);
    let ca = directory.join("ca.pem");
    old.write(&ca);
    let world = World::with(|config| {
        config.token_file = Some(tokens.file());
        config.tls_certificate = Some(own.certificate.clone());
        config.tls_key = Some(own.key.clone());
        config.tls_client_ca = Some(ca.clone());
        config.tls_client_auth = ClientAuth::Required;
    })
    .await;
    let url = format!("https://{}", world.addr());
    let options = |tls| ApiOptions::default().call_deadline(Duration::from_millis(200)).tls(tls);
    let api = |tls| CoordinatorApi::with_options(&url, options(tls)).unwrap();
    let client = "job.0".parse().unwrap();
    for untrusting in [Tls::default(), Tls::default().only_ca(&ca)] {
        assert!(matches!(open(&api(untrusting), &client).await, Err(ApiError::Unavailable { .. })));
    }
    for trusting in [Tls::default().only_ca(&ca), Tls::default().add_ca(&ca)] {
        // On a busy machine, the handshake can take longer than the short deadline of the failing calls above.
        let options = ApiOptions::default().tls(trusting.identity(&job.certificate, &job.key));
        open(&CoordinatorApi::with_options(&url, options).unwrap(), &client).await.unwrap();
    }

    let running = api(Tls::default().only_ca(&ca).identity(&job.certificate, &job.key));
    while open(&running, &client).await.is_err() {}
    next.issue(directory, "own", &["127.0.0.1"]);
    next.issue(directory, "job", &["spiffe://example/job"]);
    next.write(&ca);
    let renewed = api(Tls::default().only_ca(&ca).identity(&job.certificate, &job.key));
    while open(&renewed, &client).await.is_err() {
        world.coordinator.as_ref().unwrap().reloader().reload();
    }
    while open(&running, &client).await.is_err() {}
}

#[tokio::test]
async fn a_plain_client_commits_over_tls_with_its_token_and_no_other() {
    let mut tokens = TokenFile::new();
    let own = tokens.add_caller("orders");
    let other = tokens.add_caller("other");
    let directory = tokens.dir.path();
    let authority = Authority::new("ca");
    let ca = directory.join("ca.pem");
    let server = authority.issue(directory, "server", &["127.0.0.1"]);
    authority.write(&ca);
    let world = World::with(|config| {
        config.token_file = Some(tokens.file());
        config.tls_certificate = Some(server.certificate.clone());
        config.tls_key = Some(server.key.clone());
    })
    .await;
    let open = async |token: &PathBuf| {
        let options = ApiOptions::default().credential(Credential::token_file(token)).tls(Tls::default().only_ca(&ca));
        let api = CoordinatorApi::with_options(&format!("https://{}", world.addr()), options).unwrap();
        Client::named("orders").coordinator_api(api).pending_dir(directory.join("pending")).open().await
    };
    let error = open(&other).await.unwrap_err();
    assert!(matches!(&error, ratified::TxnError::Coordinator(ApiError::Rejected(_))), "{error}");
    let client = open(&own).await.unwrap();
    client.begin().await.unwrap().commit("a").await.unwrap().finish().await.unwrap();
    assert_eq!(client.last_commit().unwrap().payload::<String>().unwrap(), "a");
}

#[tokio::test]
async fn a_token_that_has_worked_is_retried_until_it_works_again() {
    let mut tokens = TokenFile::new();
    tokens.add_caller("other");
    let without = tokens.text.clone();
    let file = tokens.add_caller("job");
    let world = tokens.world().await;
    let client = "job.0".parse().unwrap();
    let reloader = world.coordinator.as_ref().unwrap().reloader();
    let unused = || api(&world, Credential::token_file(&file));
    let job = unused();
    open(&job, &client).await.unwrap();

    fs::write(tokens.file(), without).unwrap();
    while unused().version().await.is_ok() {
        reloader.reload();
    }
    let restore = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        tokens.write();
        while unused().version().await.is_err() {
            reloader.reload();
        }
    };
    tokio::join!(open(&job, &client), restore).0.unwrap();
}
