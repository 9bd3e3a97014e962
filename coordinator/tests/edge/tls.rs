//! TLS on the listener, and authentication by client certificate.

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
    raw_http::{send_raw, status_and_code},
    support::{StoreControl, start},
    token_files::Tokens,
};

/// A certificate authority that signs for the server and its callers, and a directory for the PEM files.
struct TlsFixture {
    directory: TempDir,
    authority: Authority,
}

impl TlsFixture {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), authority: Authority::new("ca") }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn client_ca(&self) -> PathBuf {
        self.path().join("clients.pem")
    }

    /// Issues a server certificate, and returns `config` with TLS enabled.
    fn secure(&self, mut config: Config, client_auth: ClientAuth) -> Config {
        let server = self.authority.issue(self.path(), "own", &["127.0.0.1", "ratifyd.example"]);
        self.authority.write(&self.client_ca());
        config.tls_certificate = Some(server.certificate);
        config.tls_key = Some(server.key);
        config.tls_client_ca = Some(self.client_ca()).filter(|_| client_auth != ClientAuth::Off);
        config.tls_client_auth = client_auth;
        config
    }

    /// Opens a TLS connection that presents `identity` as its client certificate, if there is one.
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

    /// Returns the raw response to `GET /v1/whoami`, or an empty string if the server rejects the connection.
    async fn whoami(&self, handle: &Handle, identity: Option<&Identity>, headers: &str) -> String {
        let Ok(mut stream) = self.connect(handle, identity).await else { return String::new() };
        let request = format!("GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
        let mut response = String::new();
        if stream.write_all(request.as_bytes()).await.is_ok() {
            let _ = stream.read_to_string(&mut response).await;
        }
        response
    }
}

#[tokio::test]
async fn tls_listener_rejects_plaintext_and_accepts_the_hosts_in_its_certificate() {
    let fixture = TlsFixture::new();
    let handle = start(&StoreControl::new(), fixture.secure(crate::support::config(), ClientAuth::Off)).await;
    assert!(handle.base_url().starts_with("https://127.0.0.1:"));
    assert_eq!(status_and_code(&fixture.whoami(&handle, None, "").await), ("200", ""));
    let plain = send_raw(handle.local_addr(), "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    assert!(!plain.contains("HTTP"), "{plain}");
    let request_for = |host: &str| format!("GET /v1 HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    for (host, status) in [("ratifyd.example", "200"), ("own", "403"), ("evil.example", "403")] {
        let mut stream = fixture.connect(&handle, None).await.unwrap();
        stream.write_all(request_for(host).as_bytes()).await.unwrap();
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response).await;
        assert_eq!(status_and_code(&response).0, status, "{host}");
    }
}

#[tokio::test]
async fn certificate_is_identified_by_its_alternative_names_and_a_token_takes_precedence() {
    let fixture = TlsFixture::new();
    let mut tokens = Tokens::new();
    let token = tokens.issue("read = [\"x\"]");
    tokens.add("[[certificate]]\nname = \"by-uri\"\nuri = \"spiffe://example/orders\"\nwrite = [\"orders.*\"]\n");
    tokens.add("[[certificate]]\nname = \"by-dns\"\ndns = \"orders.example\"\n");
    let handle = start(&StoreControl::new(), fixture.secure(tokens.config(), ClientAuth::Optional)).await;
    let issue = |name: &str, alternative: &[&str]| fixture.authority.issue(fixture.path(), name, alternative);
    let by_uri = issue("a", &["other.example", "spiffe://example/orders"]);
    let by_dns = issue("b", &["Orders.example"]);
    // The common name is not trusted, because the certificate's requester chooses it freely.
    let by_common_name = issue("orders.example", &["other.example"]);
    let name =
        |response: &str| response.split("\"name\":\"").nth(1).map(|rest| rest.split('"').next().unwrap().to_owned());
    assert_eq!(name(&fixture.whoami(&handle, Some(&by_uri), "").await).as_deref(), Some("by-uri"));
    assert_eq!(name(&fixture.whoami(&handle, Some(&by_dns), "").await).as_deref(), Some("by-dns"));
    let unauthenticated = ("401", "UNAUTHENTICATED");
    assert_eq!(status_and_code(&fixture.whoami(&handle, Some(&by_common_name), "").await), unauthenticated);
    assert_eq!(status_and_code(&fixture.whoami(&handle, None, "").await), unauthenticated);
    let with_token = fixture.whoami(&handle, Some(&by_uri), &format!("Authorization: Bearer {token}\r\n")).await;
    assert_eq!(name(&with_token).as_deref(), Some("caller-1"));
    assert_eq!(
        status_and_code(&fixture.whoami(&handle, Some(&by_uri), "Authorization: Bearer x\r\n").await),
        unauthenticated
    );
    // A cluster node uses this header to name the caller of a forwarded request. Other callers must not be able to.
    let forged = "Ratified-Caller: uri:spiffe://example/orders\r\n";
    assert_eq!(status_and_code(&fixture.whoami(&handle, None, forged).await), unauthenticated);

    let untrusted = Authority::new("ca").issue(fixture.path(), "c", &["orders.example"]);
    assert_eq!(fixture.whoami(&handle, Some(&untrusted), "").await, "", "another authority signed this certificate");
}

#[tokio::test]
async fn removing_an_authority_rejects_new_connections_and_closes_existing_ones() {
    let fixture = TlsFixture::new();
    let handle = start(&StoreControl::new(), fixture.secure(crate::support::config(), ClientAuth::Required)).await;
    let old = fixture.authority.issue(fixture.path(), "old", &["a"]);
    assert_eq!(fixture.whoami(&handle, None, "").await, "", "a client certificate is required");
    let mut existing = fixture.connect(&handle, Some(&old)).await.unwrap();
    existing.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert_ne!(existing.read(&mut [0; 4096]).await.unwrap(), 0);

    let new_authority = Authority::new("next");
    fs::write(fixture.client_ca(), new_authority.certificate()).unwrap();
    let new = new_authority.issue(fixture.path(), "new", &["a"]);
    while fixture.whoami(&handle, Some(&new), "").await.is_empty() {
        handle.reloader().reload();
    }
    assert_eq!(fixture.whoami(&handle, Some(&old), "").await, "");
    let mut remaining = Vec::new();
    let _ = existing.read_to_end(&mut remaining).await;
    assert!(!String::from_utf8_lossy(&remaining).contains("HTTP"), "the existing connection must be closed");
}
