//! The handler of SIGTERM and SIGINT.
//!
//! Tokio and signal-hook share one handler, and cannot tell who else listens to it. This one is separate, so the
//! signal's action shows whether the program has a handler too. It calls an earlier handler, as those libraries do.
#![allow(unsafe_code, reason = "no safe API reads a signal's action")]

use std::{
    ffi::{c_int, c_void},
    io::{self, Write},
    mem,
    os::unix::net::UnixStream,
    ptr,
    sync::OnceLock,
};

use libc::{SA_RESTART, SA_SIGINFO, SIG_DFL, SIG_IGN, SIGINT, SIGTERM, sigaction, sighandler_t, siginfo_t};

type Handler = extern "C" fn(c_int, *mut siginfo_t, *mut c_void);

struct Installed {
    sender: UnixStream,
    handler: sighandler_t,
    earlier: [(c_int, sigaction); 2],
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

impl Installed {
    fn earlier(&self, signal: c_int) -> Option<&sigaction> {
        self.earlier.iter().find(|(number, _)| *number == signal).map(|(_, action)| action)
    }
}

/// Writes the number of each signal to `sender`, as one byte. Call it once.
pub(super) fn install(sender: UnixStream) -> io::Result<()> {
    sender.set_nonblocking(true)?;
    let earlier = [(SIGTERM, exchange(SIGTERM, None)?), (SIGINT, exchange(SIGINT, None)?)];
    let installed = INSTALLED.get_or_init(|| Installed { sender, handler: handle as Handler as sighandler_t, earlier });
    for (signal, mut action) in installed.earlier {
        action.sa_sigaction = installed.handler;
        action.sa_flags = SA_RESTART | SA_SIGINFO;
        exchange(signal, Some(&action))?;
    }
    Ok(())
}

/// Whether the program handles or ignores this signal itself, since before or after [`install`].
pub(super) fn is_shared(signal: c_int) -> bool {
    INSTALLED.get().is_some_and(|installed| {
        installed.earlier(signal).is_some_and(|earlier| earlier.sa_sigaction != SIG_DFL)
            || exchange(signal, None).is_ok_and(|current| current.sa_sigaction != installed.handler)
    })
}

/// Returns a signal's action, and replaces it if `new` is given.
fn exchange(signal: c_int, new: Option<&sigaction>) -> io::Result<sigaction> {
    // SAFETY: all zeroes are a valid `sigaction`.
    let mut old: sigaction = unsafe { mem::zeroed() };
    // SAFETY: both pointers are valid for the call, and `handle` is async-signal-safe.
    let result = unsafe { sigaction(signal, new.map_or(ptr::null(), ptr::from_ref), &mut old) };
    if result == 0 { Ok(old) } else { Err(io::Error::last_os_error()) }
}

/// It only reads an initialized static and writes to a socket, which are both async-signal-safe.
extern "C" fn handle(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let Some(installed) = INSTALLED.get() else { return };
    // The listener never stops reading, so this does not fail and leaves errno alone.
    let _ = (&installed.sender).write(&[signal as u8]);
    let Some(earlier) = installed.earlier(signal).filter(|action| ![SIG_DFL, SIG_IGN].contains(&action.sa_sigaction))
    else {
        return;
    };
    // SAFETY: any other action is the address of a function, whose signature its flags determine.
    unsafe {
        if earlier.sa_flags & SA_SIGINFO == 0 {
            mem::transmute::<sighandler_t, extern "C" fn(c_int)>(earlier.sa_sigaction)(signal);
        } else {
            mem::transmute::<sighandler_t, Handler>(earlier.sa_sigaction)(signal, info, context);
        }
    }
}
