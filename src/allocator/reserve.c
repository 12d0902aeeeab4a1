#include <mimalloc.h>
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
#include <sys/resource.h>
#endif

/*
** A limit on the process's memory also counts what is only reserved. This runs before `main`, and so before anything is.
** mimalloc's sizes are in KiB.
*/
__attribute__((constructor)) static void reserve_little(void) {
  /* mimalloc reserves memory in steps of 128 MiB instead of 1 GiB. */
  if (getenv("MIMALLOC_ARENA_RESERVE") == NULL) mi_option_set(mi_option_arena_reserve, 128 * 1024);
  /* It never returns a step, so large blocks come from the system. Otherwise they would be lost to SQLite for good. */
  if (getenv("MIMALLOC_ARENA_MAX_OBJECT_SIZE") == NULL) mi_option_set(mi_option_arena_max_object_size, 16 * 1024);
#ifdef __GLIBC__
  /* SQLite uses the C library's allocator, which would learn to keep blocks of up to 32 MiB for each thread. */
  mallopt(M_MMAP_THRESHOLD, 4 << 20);
  mallopt(M_TRIM_THRESHOLD, 8 << 20);
  /* It would also reserve 64 MiB of addresses for each thread, which count against `ulimit -v`. Under such a limit, threads share. */
  struct rlimit addresses;
  if (getrlimit(RLIMIT_AS, &addresses) == 0 && addresses.rlim_cur != RLIM_INFINITY) mallopt(M_ARENA_MAX, 1);
#endif
}

/* Lowers the size from which blocks come from the system, and so go back to it as soon as they are freed. */
void rqlite_return_blocks_from(long kib) {
  if (kib < mi_option_get(mi_option_arena_max_object_size)) mi_option_set(mi_option_arena_max_object_size, kib);
}
