//! The Linux system calls that change a file or send a request.
//!
//! `fsync` is not among them: the page cache survives a kill, so the call changes nothing that recovery can see.

use nix::libc::{self, c_long};

/// When a system call counts as a write.
#[derive(Clone, Copy)]
enum Rule {
    Always,
    /// The argument with this index is the descriptor that is written to.
    Descriptor(usize),
    /// The argument with this index holds the flags of `open`.
    OpenFlags(usize),
}

use Rule::{Always, Descriptor, OpenFlags};

#[cfg(target_arch = "x86_64")]
const OF_ARCHITECTURE: &[(c_long, &str, Rule)] = &[
    (libc::SYS_chmod, "chmod", Always),
    (libc::SYS_creat, "creat", Always),
    (libc::SYS_link, "link", Always),
    (libc::SYS_mkdir, "mkdir", Always),
    (libc::SYS_open, "open", OpenFlags(1)),
    (libc::SYS_rename, "rename", Always),
    (libc::SYS_renameat, "renameat", Always),
    (libc::SYS_rmdir, "rmdir", Always),
    (libc::SYS_symlink, "symlink", Always),
    (libc::SYS_unlink, "unlink", Always),
];

/// The `libc` crate has no constant for this call on glibc.
#[cfg(target_arch = "aarch64")]
const OF_ARCHITECTURE: &[(c_long, &str, Rule)] = &[(38, "renameat", Always)];

const COMMON: &[(c_long, &str, Rule)] = &[
    (libc::SYS_copy_file_range, "copy_file_range", Descriptor(2)),
    (libc::SYS_fallocate, "fallocate", Descriptor(0)),
    (libc::SYS_fchmod, "fchmod", Descriptor(0)),
    (libc::SYS_fchmodat, "fchmodat", Always),
    (libc::SYS_fsetxattr, "fsetxattr", Descriptor(0)),
    (libc::SYS_ftruncate, "ftruncate", Descriptor(0)),
    (libc::SYS_io_uring_enter, "io_uring_enter", Always),
    (libc::SYS_linkat, "linkat", Always),
    (libc::SYS_mkdirat, "mkdirat", Always),
    (libc::SYS_msync, "msync", Always),
    (libc::SYS_openat, "openat", OpenFlags(2)),
    (libc::SYS_openat2, "openat2", Always),
    (libc::SYS_pwrite64, "pwrite", Descriptor(0)),
    (libc::SYS_pwritev, "pwritev", Descriptor(0)),
    (libc::SYS_pwritev2, "pwritev2", Descriptor(0)),
    (libc::SYS_renameat2, "renameat2", Always),
    (libc::SYS_sendfile, "sendfile", Descriptor(0)),
    (libc::SYS_sendmmsg, "sendmmsg", Descriptor(0)),
    (libc::SYS_sendmsg, "sendmsg", Descriptor(0)),
    (libc::SYS_sendto, "sendto", Descriptor(0)),
    (libc::SYS_setxattr, "setxattr", Always),
    (libc::SYS_splice, "splice", Descriptor(2)),
    (libc::SYS_symlinkat, "symlinkat", Always),
    (libc::SYS_truncate, "truncate", Always),
    (libc::SYS_unlinkat, "unlinkat", Always),
    (libc::SYS_write, "write", Descriptor(0)),
    (libc::SYS_writev, "writev", Descriptor(0)),
];

/// Describes the call in a line of `/proc/PID/syscall` if it writes. `target` names the file behind a descriptor.
pub(super) fn describe_write(line: &str, target: impl Fn(u32) -> Option<String>) -> Option<String> {
    let mut fields = line.split_whitespace();
    let number: c_long = fields.next()?.parse().ok()?;
    let (_, name, rule) = COMMON.iter().chain(OF_ARCHITECTURE).find(|(known, ..)| *known == number)?;
    // Descriptors and flags are C ints: the upper half of their register is undefined.
    let mut argument = |index| u64::from_str_radix(fields.nth(index)?.strip_prefix("0x")?, 16).ok().map(|it| it as u32);
    match *rule {
        Always => Some((*name).to_owned()),
        OpenFlags(index) => {
            let changes = (libc::O_CREAT | libc::O_TRUNC).cast_unsigned();
            (argument(index)? & changes != 0).then(|| format!("{name} that creates or truncates"))
        }
        Descriptor(index) => {
            // Logs go to the standard streams, and a runtime wakes its threads through an anonymous inode.
            let descriptor = argument(index).filter(|descriptor| *descriptor > 2)?;
            let target = target(descriptor).filter(|target| !target.starts_with("anon_inode:"))?;
            Some(format!("{name} to {target}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(number: c_long, [first, second, third]: [i32; 3]) -> Option<String> {
        let line = format!("{number} {first:#x} {second:#x} {third:#x} 0x0 0x0 0x0 0x7ffd0 0x7f120\n");
        describe_write(&line, |descriptor| Some(if descriptor == 4 { "anon_inode:[eventfd]" } else { "/out" }.into()))
    }

    #[test]
    fn changes_to_files_are_writes() {
        assert_eq!(describe(libc::SYS_write, [9, 0, 0]).unwrap(), "write to /out");
        assert_eq!(describe(libc::SYS_copy_file_range, [4, 0, 9]).unwrap(), "copy_file_range to /out");
        assert_eq!(describe(libc::SYS_unlinkat, [-100, 0, 0]).unwrap(), "unlinkat");
        assert!(describe(libc::SYS_openat, [-100, 0, libc::O_WRONLY | libc::O_TRUNC]).is_some());
    }

    #[test]
    fn reads_logs_and_wakeups_are_not_writes() {
        assert_eq!(describe(libc::SYS_read, [9, 0, 0]), None);
        assert_eq!(describe(libc::SYS_openat, [-100, 0, libc::O_RDONLY]), None);
        assert_eq!(describe(libc::SYS_write, [2, 0, 0]), None);
        assert_eq!(describe(libc::SYS_write, [4, 0, 0]), None);
        assert_eq!(describe_write("running\n", |_| None), None);
    }
}
