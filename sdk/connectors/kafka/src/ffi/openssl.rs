//! Stops OpenSSL from freeing its globals when the process exits.
//!
//! Every librdkafka thread has OpenSSL state, even without TLS, and frees it when it ends. Clients close in the
//! background, so OpenSSL's exit handler could free the same state at the same time. Only the first initialization in a
//! process can turn that handler off, and a program may create its own client first. The call therefore runs before
//! `main`.

use std::{
    ffi::{c_int, c_void},
    ptr,
};

const OPENSSL_INIT_NO_ATEXIT: u64 = 0x0008_0000;

type InitCrypto = unsafe extern "C" fn(options: u64, settings: *const c_void) -> c_int;

// SAFETY: the loader calls each pointer in these sections. The function needs nothing of Rust's runtime, and cannot
// panic.
#[used]
#[cfg_attr(all(unix, not(target_vendor = "apple")), unsafe(link_section = ".init_array"))]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
static AT_LOAD: extern "C" fn() = skip_openssl_cleanup;

pub(crate) extern "C" fn skip_openssl_cleanup() {
    if let Some(init_crypto) = find_init_crypto() {
        // SAFETY: the call is thread-safe and repeatable, and `settings` may be null. It loads no configuration.
        unsafe { init_crypto(OPENSSL_INIT_NO_ATEXIT, ptr::null()) };
    }
}

#[cfg(any(feature = "tls", feature = "tls-vendored", feature = "gssapi"))]
fn find_init_crypto() -> Option<InitCrypto> {
    unsafe extern "C" {
        fn OPENSSL_init_crypto(options: u64, settings: *const c_void) -> c_int;
    }
    Some(OPENSSL_init_crypto)
}

/// The program's own dependency on `rdkafka` may have linked the system's OpenSSL.
#[cfg(all(unix, not(any(feature = "tls", feature = "tls-vendored", feature = "gssapi"))))]
fn find_init_crypto() -> Option<InitCrypto> {
    unsafe extern "C" {
        fn dlsym(handle: isize, name: *const std::ffi::c_char) -> Option<InitCrypto>;
    }
    const RTLD_DEFAULT: isize = if cfg!(any(target_os = "linux", target_os = "android")) { 0 } else { -2 };
    // SAFETY: the name ends in NUL, and the symbol has this signature in every OpenSSL that exports it.
    unsafe { dlsym(RTLD_DEFAULT, c"OPENSSL_init_crypto".as_ptr()) }
}

#[cfg(not(any(unix, feature = "tls", feature = "tls-vendored", feature = "gssapi")))]
fn find_init_crypto() -> Option<InitCrypto> {
    None
}
