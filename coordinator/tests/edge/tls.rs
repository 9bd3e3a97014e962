//! TLS, and callers that are known by their certificates.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_coordinator::{ClientAuth, Config, Handle};
use ratified_servers::{Authority, authority::Identity};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    raw_http::{say, short},
    support::{Control, start},
    token_files::Tokens,
};

/// Files of a coordinator that speaks TLS, and the authority of everybody's certificates.
struct Scene {
    directory: TempDir,
    authority: Authority,
}

impl Scene {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), authority: Authority::new("ca") }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn client_ca(&self) -> PathBuf {
        self.path().join("clients.pem")
    }

    /// The same configuration with TLS.
    fn secure(&self, mut config: Config, client_auth: ClientAuth) -> Config {
        let own = self.authority.issue(self.path(), "own", &["127.0.0.1", "ratifyd.example"]);
        self.authority.write(&self.client_ca());
        config.tls_certificate = Some(own.certificate);
        config.tls_key = Some(own.key);
        config.tls_client_ca = Some(self.client_ca()).filter(|_| client_auth != ClientAuth::Off);
        config.tls_client_auth = client_auth;
        config
    }

    /// A connection as a caller with this identity makes it.
    async fn connect(&self, handle: &Handle, identity: Option<&Identity>) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.certificate().as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let chain = vec![CertificateDer::from_pem_file(&identity.certificate).unwrap()];
                builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&identity.key).unwrap()).unwrap()
            }
        };
        let tcp = TcpStream::connect(handle.local_addr()).await?;
        TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().unwrap(), tcp).await
    }

    /// What `GET /v1/whoami` is answered, with these headers. Empty if the connection is refused.
    async fn who(&self, handle: &Handle, identity: Option<&Identity>, headers: &str) -> String {
        let Ok(mut stream) = self.connect(handle, identity).await else { return String::new() };
        let request = format!("GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
        let mut answer = String::new();
        if stream.write_all(request.as_bytes()).await.is_ok() {
            let _ = stream.read_to_string(&mut answer).await;
        }
        answer
    }
}

#[tokio::test]
async fn where_tls_is_configured_nothing_else_is_spoken() {
    let scene = Scene::new();
    let handle = start(&Control::new(), scene.secure(crate::support::config(), ClientAuth::Off)).await;
    assert!(handle.base_url().starts_with("https://127.0.0.1:"));
    assert_eq!(short(&scene.who(&handle, None, "").await), ("200", ""));
    let plain = say(handle.local_addr(), "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    assert!(!plain.contains("HTTP"), "{plain}");
    let by_name = |host: &str| format!("GET /v1 HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    for (host, status) in [("ratifyd.example", "200"), ("own", "403"), ("evil.example", "403")] {
        let mut stream = scene.connect(&handle, None).await.unwrap();
        stream.write_all(by_name(host).as_bytes()).await.unwrap();
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer).await;
        assert_eq!(short(&answer).0, status, "{host}");
    }
}

#[tokio::test]
async fn a_certificate_has_the_rights_of_its_alternative_names_and_a_token_counts_before_it() {
    let scene = Scene::new();
    let mut tokens = Tokens::new();
    let token = tokens.give("read = [\"x\"]");
    tokens.add("[[certificate]]\nname = \"by-uri\"\nuri = \"spiffe://example/orders\"\nwrite = [\"orders.*\"]\n");
    tokens.add("[[certificate]]\nname = \"by-dns\"\ndns = \"orders.example\"\n");
    let handle = start(&Control::new(), scene.secure(tokens.config(), ClientAuth::Optional)).await;
    let issue = |name: &str, alternative: &[&str]| scene.authority.issue(scene.path(), name, alternative);
    let by_uri = issue("a", &["other.example", "spiffe://example/orders"]);
    let by_dns = issue("b", &["Orders.example"]);
    // A common name is whatever its holder asked for.
    let by_common_name = issue("orders.example", &["other.example"]);
    let name = |answer: &str| answer.split("\"name\":\"").nth(1).map(|rest| rest.split('"').next().unwrap().to_owned());
    assert_eq!(name(&scene.who(&handle, Some(&by_uri), "").await).as_deref(), Some("by-uri"));
    assert_eq!(name(&scene.who(&handle, Some(&by_dns), "").await).as_deref(), Some("by-dns"));
    let unauthenticated = ("401", "UNAUTHENTICATED");
    assert_eq!(short(&scene.who(&handle, Some(&by_common_name), "").await), unauthenticated);
    assert_eq!(short(&scene.who(&handle, None, "").await), unauthenticated);
    let with_token = scene.who(&handle, Some(&by_uri), &format!("Authorization: Bearer {token}\r\n")).await;
    assert_eq!(name(&with_token).as_deref(), Some("caller-1"));
    assert_eq!(short(&scene.who(&handle, Some(&by_uri), "Authorization: Bearer x\r\n").await), unauthenticated);
    // As a coordinator tells another one whose call it sends on.
    let forged = "Ratified-Caller: uri:spiffe://example/orders\r\n";
    assert_eq!(short(&scene.who(&handle, None, forged).await), unauthenticated);

    let stranger = Authority::new("ca").issue(scene.path(), "c", &["orders.example"]);
    assert_eq!(scene.who(&handle, Some(&stranger), "").await, "", "signed by somebody else");
}

#[tokio::test]
async fn an_authority_that_was_taken_out_is_trusted_no_more_on_any_connection() {
    let scene = Scene::new();
    let handle = start(&Control::new(), scene.secure(crate::support::config(), ClientAuth::Required)).await;
    let old = scene.authority.issue(scene.path(), "old", &["a"]);
    assert_eq!(scene.who(&handle, None, "").await, "", "it must show one");
    let mut kept = scene.connect(&handle, Some(&old)).await.unwrap();
    kept.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert_ne!(kept.read(&mut [0; 4096]).await.unwrap(), 0);

    let next = Authority::new("next");
    fs::write(scene.client_ca(), next.certificate()).unwrap();
    let new = next.issue(scene.path(), "new", &["a"]);
    while scene.who(&handle, Some(&new), "").await.is_empty() {
        handle.reloader().reload();
    }
    assert_eq!(scene.who(&handle, Some(&old), "").await, "");
    let mut rest = Vec::new();
    let _ = kept.read_to_end(&mut rest).await;
    assert!(!String::from_utf8_lossy(&rest).contains("HTTP"), "what was made before has ended");
}
