// Gives a temporary PostgreSQL server the time of day that Rowlock sets, and shows Rowlock the timers
// of its processes. `build.rs` compiles this file, and `clock.rs` is the other side of the shared file.
// The opening comment of `clock.rs` explains the design.
//
// PostgreSQL reads the clock and sets its timer in a signal handler, so every function here must be
// async-signal-safe. The library is not linked with a C library, and uses that of the server.

#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define MICROS_PER_SECOND 1000000

// The upper limit of `kernel.pid_max`.
#define PROCESSES_MAX (1 << 22)

enum request { REQUEST_NONE, REQUEST_CHECK, REQUEST_ALARM };

// The timers of one process. Times are in microseconds since 1970, and 0 stands for none.
struct process {
    // The time at which the process expects SIGALRM.
    int64_t alarm;
    // The time at which its current wait times out.
    int64_t wait_end;
    // Whether the process is waiting, and had no event to handle when it began to.
    uint8_t is_waiting;
    // Rowlock sets this field, and the process clears it when it is next about to wait.
    uint8_t request;
    // Rowlock sets this field if the alarm must ring as soon as the process would have to wait.
    uint8_t is_impatient;
    // Whether the session had an `idle_session_timeout` when the process began to wait.
    uint8_t has_idle_timeout;
    uint8_t unused[12];
};

struct shared {
    // Two copies of one number, which differ only while Rowlock writes them. If its lowest bit is
    // set, the other bits are the frozen time. Otherwise they are an offset from the real time.
    int64_t setting[2];
    int64_t unused[2];
    struct process processes[PROCESSES_MAX];
};

static volatile struct shared *shared;

// PostgreSQL's variable for the setting `idle_session_timeout`. Its address is null in versions before 14,
// which lack that setting, and in the shell that starts the server.
extern int IdleSessionTimeout __attribute__((weak));

// The time that this process has read last. PostgreSQL computes the length of a timer from it.
static volatile int64_t last_reading;

// Whether this process has read the clock since its last wait.
static volatile sig_atomic_t has_read;

// The time to report instead of that of the clock, while an alarm rings early.
static volatile int64_t pretended_time;

__attribute__((constructor)) static void map_file(void) {
    const char *path = getenv("ROWLOCK_CLOCK");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *address = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (address != MAP_FAILED) shared = address;
    close(file);
}

static int64_t setting(void) {
    while (shared) {
        int64_t value = shared->setting[0];
        if (value == shared->setting[1]) return value;
    }
    return 0;
}

static int is_frozen(void) {
    return setting() & 1;
}

static struct timespec read_clock(void) {
    int64_t value = setting();
    int64_t micros = value >> 1;
    if (pretended_time) {
        micros = pretended_time;
    } else if (!(value & 1)) {
        struct timespec real;
        syscall(SYS_clock_gettime, CLOCK_REALTIME, &real);
        micros += real.tv_sec * MICROS_PER_SECOND + real.tv_nsec / 1000;
    }
    last_reading = micros;
    has_read = 1;
    return (struct timespec){micros / MICROS_PER_SECOND, micros % MICROS_PER_SECOND * 1000};
}

// Returns the entry of the calling process. An earlier process may have had the same ID, so the first
// call clears the entry.
static volatile struct process *this_process(void) {
    static pid_t known;
    pid_t pid = getpid();
    volatile struct process *process = &shared->processes[pid];
    if (pid != known) {
        known = pid;
        process->alarm = process->wait_end = 0;
        process->is_waiting = process->request = process->is_impatient = 0;
    }
    return process;
}

// The types of the parameters of these two functions differ between C libraries, and between versions of
// glibc. The functions have other names in C, so that they do not conflict with the declarations in the headers.
int get_time(struct timeval *result, void *zone) __asm__("gettimeofday");
int set_timer(int which, const struct itimerval *timer, struct itimerval *old) __asm__("setitimer");

// `time` is not replaced. The server uses it only to schedule checkpoints and its own shutdown, which
// must not stand still.
int get_time(struct timeval *result, void *zone) {
    (void)zone;
    struct timespec now = read_clock();
    *result = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

int clock_gettime(clockid_t clock, struct timespec *result) {
    if (clock != CLOCK_REALTIME) return syscall(SYS_clock_gettime, clock, result);
    *result = read_clock();
    return 0;
}

int set_timer(int which, const struct itimerval *timer, struct itimerval *old) {
    static const struct itimerval off;
    if (shared && which == ITIMER_REAL && timer) {
        int64_t length = timer->it_value.tv_sec * MICROS_PER_SECOND + timer->it_value.tv_usec;
        this_process()->alarm = length ? last_reading + length : 0;
        if (is_frozen()) timer = &off;
    }
    return syscall(SYS_setitimer, which, timer, old);
}

// Runs the handler of SIGALRM, which sets the next alarm if the process has another timeout.
static void ring(volatile struct process *process) {
    read_clock();
    if (process->alarm <= last_reading) process->alarm = 0;
    raise(SIGALRM);
}

int epoll_wait(int set, struct epoll_event *events, int capacity, int timeout_ms) {
    static int64_t wait_end;
    if (!shared || timeout_ms == 0) return epoll_pwait(set, events, capacity, timeout_ms, NULL);
    volatile struct process *process = this_process();

    // PostgreSQL resumes an interrupted wait without reading the clock, and subtracts the real time
    // that has passed. The end of the wait must not depend on that.
    if (timeout_ms < 0) {
        wait_end = 0;
    } else if (has_read || !wait_end) {
        wait_end = last_reading + (int64_t)timeout_ms * 1000;
    }
    has_read = 0;

    uint8_t request = process->request;
    if (request != REQUEST_NONE) process->request = REQUEST_NONE;
    if (request == REQUEST_ALARM) ring(process);

    int count = epoll_pwait(set, events, capacity, 0, NULL);
    if (count != 0) return count;
    if (process->is_impatient && process->alarm && is_frozen()) {
        pretended_time = process->alarm;
        ring(process);
        pretended_time = 0;
    }
    process->wait_end = wait_end;
    process->has_idle_timeout = &IdleSessionTimeout && IdleSessionTimeout > 0;
    __atomic_thread_fence(__ATOMIC_SEQ_CST);
    process->is_waiting = 1;
    count = epoll_pwait(set, events, capacity, timeout_ms, NULL);
    process->is_waiting = 0;
    __atomic_thread_fence(__ATOMIC_SEQ_CST);
    return count;
}
