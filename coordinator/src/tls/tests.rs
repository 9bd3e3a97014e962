//! Tests of loading and reloading the server's TLS files, and of the handshake timeout.

use std::fs;

use ratified_servers::Authority;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;

/// A test CA, and a configuration with a server certificate from it.
struct Fixture {
    directory: TempDir,
    authority: Authority,
    config: Config,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new("ca");
        // "own" is the common name, and the list has the subject alternative names.
        let server = authority.issue(directory.path(), "own", &["127.0.0.1", "ratifyd.example"]);
        let config =
            Config { tls_certificate: Some(server.certificate), tls_key: Some(server.key), ..Config::default() };
        Self { directory, authority, config }
    }

    /// Points one setting at a file that contains `text`, and returns the load error with that path as `FILE`.
    fn load_error(&self, text: &str, setting: fn(&mut Config) -> &mut Option<PathBuf>) -> String {
        let mut config = self.config.clone();
        let file = self.directory.path().join("broken");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        *setting(&mut config) = Some(file.clone());
        let error = ServerTls::load(&config).unwrap_err().to_string();
        error.replace(&file.display().to_string(), "FILE")
    }
}

#[test]
fn load_errors_name_the_config_key_and_hide_the_private_key() {
    let fixture = Fixture::new();
    let other = fixture.authority.issue(fixture.directory.path(), "other", &["127.0.0.1"]);
    let key = fs::read_to_string(&other.key).unwrap();
    let empty_certificate = fixture.load_error("", |c| &mut c.tls_certificate);
    assert!(
        empty_certificate.contains("tls_certificate: FILE: the file contains no PEM certificate"),
        "{empty_certificate}"
    );
    let invalid_key = fixture.load_error("x", |c| &mut c.tls_key);
    assert!(invalid_key.contains("tls_key: FILE: "), "{invalid_key}");
    let mismatched_key = fixture.load_error(&key, |c| &mut c.tls_key);
    assert!(mismatched_key.contains("tls_key: FILE: "), "{mismatched_key}");
    // The second line of a PEM file is the start of the key itself.
    let secret = key.lines().nth(1).unwrap();
    assert!(!mismatched_key.contains(secret) && !invalid_key.contains(secret));
    fs::set_permissions(&other.key, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let readable_key =
        ServerTls::load(&Config { tls_key: Some(other.key), ..fixture.config.clone() }).unwrap_err().to_string();
    assert!(readable_key.contains("the file is accessible to other users; run chmod 600"), "{readable_key}");
}

#[test]
fn names_and_expiry_are_read_from_the_certificate() {
    let tls = ServerTls::load(&Fixture::new().config).unwrap().unwrap();
    assert!(tls.has_name("ratifyd.example") && !tls.has_name("own"), "only subject alternative names count");
    // The test CA's certificates expire on 2050-01-01.
    assert_eq!(tls.certificate_expiry(), Some(2_524_608_000));
}

#[test]
fn reload_applies_a_certificate_only_with_its_key() {
    let fixture = Fixture::new();
    let tls = ServerTls::load(&fixture.config).unwrap().unwrap();
    assert_eq!(tls.reload(), Ok(Reloaded::Unchanged));
    let next = fixture.authority.issue(fixture.directory.path(), "next", &["next.example"]);
    let certificate = fixture.config.tls_certificate.as_ref().unwrap();
    let key = fixture.config.tls_key.as_ref().unwrap();
    // With only the certificate replaced, the old key does not match it, so the old pair stays in use.
    fs::copy(&next.certificate, certificate).unwrap();
    assert!(tls.reload().unwrap_err().starts_with("tls_key: "));
    assert!(tls.has_name("ratifyd.example"));
    fs::copy(&next.key, key).unwrap();
    assert_eq!(tls.reload(), Ok(Reloaded::Changed));
    assert!(tls.has_name("next.example") && !tls.has_name("ratifyd.example"));
}

/// The paused clock jumps to the timeout, so the test does not wait.
#[tokio::test(start_paused = true)]
async fn handshake_with_a_silent_client_times_out() {
    let tls = ServerTls::load(&Fixture::new().config).unwrap().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let started = tokio::time::Instant::now();
    let error = tls.accept(listener.accept().await.unwrap().0).await.err().unwrap();
    assert_eq!((error.kind(), started.elapsed().as_secs()), (std::io::ErrorKind::TimedOut, 10));
}
