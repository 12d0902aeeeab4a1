/*
** A library for LD_PRELOAD. It makes time pass a thousand times slower for the program, and reports two cores to it.
**
** Under callgrind, on a busy machine or with a slow disk, timers would fire more often for each request, and jobs would
** count as slow and move to other threads (`src/os/lanes.rs`). With this clock, every job is quick and hardly any timer
** fires. libfaketime isn't used, because it doesn't stretch the timeouts of futexes, and its own work would be counted.
*/
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <linux/futex.h>
#include <sched.h>
#include <stdarg.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

#define FACTOR 1000
#define SECOND 1000000000LL

/* Declares `real`, the C library's function of this name. */
#define REAL(name) \
  static __typeof__(name) *real; \
  if (real == NULL) real = dlsym(RTLD_NEXT, #name)

/* Converts a duration or a deadline of the slow clock to real time. Both clocks begin at zero. */
static struct timespec stretched(const struct timespec *time) {
  long long nanos = time->tv_nsec * (long long)FACTOR;
  long long seconds = time->tv_sec < INT_MAX ? time->tv_sec : INT_MAX;
  return (struct timespec){seconds * FACTOR + nanos / SECOND, nanos % SECOND};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  REAL(clock_gettime);
  int status = real(clock, time);
  if (status == 0 && clock == CLOCK_MONOTONIC) {
    long long nanos = (time->tv_sec * SECOND + time->tv_nsec) / FACTOR;
    *time = (struct timespec){nanos / SECOND, nanos % SECOND};
  }
  return status;
}

/* `thread::sleep` waits here. After an interruption, it sleeps for the whole time again. */
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
  REAL(clock_nanosleep);
  if (clock != CLOCK_MONOTONIC) return real(clock, flags, time, left);
  struct timespec longer = stretched(time);
  return real(clock, flags, &longer, NULL);
}

/* tokio waits for its timers here. */
int epoll_wait(int poll, struct epoll_event *events, int count, int timeout_ms) {
  REAL(epoll_wait);
  return real(poll, events, count, timeout_ms < 0 || timeout_ms > INT_MAX / FACTOR ? -1 : timeout_ms * FACTOR);
}

/* Condition variables wait here. */
long syscall(long number, ...) {
  REAL(syscall);
  long arguments[6];
  va_list list;
  va_start(list, number);
  for (int at = 0; at < 6; at++) arguments[at] = va_arg(list, long);
  va_end(list);

  struct timespec longer;
  int operation = arguments[1] & ~FUTEX_PRIVATE_FLAG;
  if (number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET) && arguments[3] != 0) {
    longer = stretched((const struct timespec *)arguments[3]);
    arguments[3] = (long)&longer;
  }
  return real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}

/*
** Always reports two cores. tokio starts a worker for each core, and an idle worker looks for tasks in the queues of
** all other workers, so the counts would otherwise depend on the machine.
*/
int sched_getaffinity(pid_t process, size_t size, cpu_set_t *cores) {
  (void)process;
  CPU_ZERO_S(size, cores);
  CPU_SET_S(0, size, cores);
  CPU_SET_S(1, size, cores);
  return 0;
}
