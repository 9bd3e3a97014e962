//! The HTTP client of tests.

/// A client that uses no proxy and trusts no certificate.
///
/// reqwest panics without a crypto provider, and has one of its own only if a lake connector is in the same build.
pub fn client() -> reqwest::ClientBuilder {
    #[allow(deprecated, reason = "the workspace uses ring")]
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder().no_proxy().tls_certs_only([])
}
