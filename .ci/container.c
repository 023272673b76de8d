/* Runs a command under a seccomp filter that imitates Docker's default profile.
 *
 * Usage: container COMMAND...
 *
 * Docker lists the system calls that it allows. This lists the others that a program might try. Like
 * Docker on Linux 4.8 or later, it allows ptrace and process_vm_readv. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sched.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define FAIL(error) BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (error))
#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define IF_CALL(name, length) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_##name, 0, length)
#define DENY(name) IF_CALL(name, 1), FAIL(EPERM)
/* Denies a call if its first argument has one of the flags. */
#define DENY_FLAGS(name, flags) \
    IF_CALL(name, 4), LOAD(args[0]), BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, flags, 0, 1), FAIL(EPERM), ALLOW

#define NAMESPACES \
    (CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET)

int main(int argc, char **argv) {
    struct sock_filter rules[] = {
        LOAD(nr),
        DENY(add_key), DENY(bpf), DENY(clock_settime), DENY(fanotify_init), DENY(get_mempolicy),
        DENY(io_uring_enter), DENY(io_uring_register), DENY(io_uring_setup), DENY(kcmp), DENY(keyctl),
        DENY(mbind), DENY(mount), DENY(move_pages), DENY(open_by_handle_at), DENY(perf_event_open),
        DENY(pidfd_getfd), DENY(pivot_root), DENY(process_madvise), DENY(request_key),
        DENY(set_mempolicy), DENY(sethostname), DENY(setns), DENY(settimeofday), DENY(syslog),
        DENY(umount2), DENY(unshare), DENY(userfaultfd),
        /* A filter cannot read the flags of clone3. With this error, the C library uses clone. */
        IF_CALL(clone3, 1), FAIL(ENOSYS),
        DENY_FLAGS(clone, NAMESPACES),
        /* Only a query, PER_LINUX32 and UNAME26 are allowed, and so not ADDR_NO_RANDOMIZE. */
        IF_CALL(personality, 4), LOAD(args[0]),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 0xffffffff, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, ~0x20008u, 0, 1), FAIL(EPERM),
        ALLOW,
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (argc < 2)
        return fputs("usage: container COMMAND...\n", stderr), 2;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter))
        return perror("seccomp"), 2;
    execvp(argv[1], argv + 1);
    return perror(argv[1]), 127;
}
