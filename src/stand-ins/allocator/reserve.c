#include <mimalloc.h>
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
#include <sys/resource.h>
#endif

/* Makes all threads that start from now on share one arena of glibc's allocator. */
void rqlite_share_one_arena(void) {
#ifdef __GLIBC__
  mallopt(M_ARENA_MAX, 1);
#endif
}

/*
** Makes the allocators reserve less memory, because a limit on the process's memory also counts memory that is reserved
** but not used. This function runs before `main`, and thus before anything is reserved.
** mimalloc's sizes are in KiB.
*/
__attribute__((constructor)) static void reserve_little(void) {
  /* mimalloc reserves memory in steps of 128 MiB instead of 1 GiB. */
  if (getenv("MIMALLOC_ARENA_RESERVE") == NULL) mi_option_set(mi_option_arena_reserve, 128 * 1024);
  /*
  ** mimalloc never returns a reserved step, so it gets large blocks directly from the system. Otherwise their memory
  ** would never be available to SQLite again.
  */
  if (getenv("MIMALLOC_ARENA_MAX_OBJECT_SIZE") == NULL) mi_option_set(mi_option_arena_max_object_size, 16 * 1024);
#ifdef __GLIBC__
  /*
  ** SQLite uses glibc's allocator. Without fixed thresholds, glibc raises them as it runs, until it keeps freed blocks
  ** of up to 32 MiB for each thread.
  */
  mallopt(M_MMAP_THRESHOLD, 4 << 20);
  mallopt(M_TRIM_THRESHOLD, 8 << 20);
  /*
  ** glibc would also reserve an arena of 64 MiB of address space for each thread, which counts against `ulimit -v`.
  ** Under such a limit, all threads share one arena.
  */
  struct rlimit addresses;
  if (getrlimit(RLIMIT_AS, &addresses) == 0 && addresses.rlim_cur != RLIM_INFINITY) rqlite_share_one_arena();
#endif
}

/* Lowers the size above which blocks come directly from the system, and are returned as soon as they are freed. */
void rqlite_return_blocks_from(long kib) {
  if (kib < mi_option_get(mi_option_arena_max_object_size)) mi_option_set(mi_option_arena_max_object_size, kib);
}
