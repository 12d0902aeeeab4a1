/* What the patched source needs of `src/stand-ins/sqlite/work.c`. */

/* The units of work that take about as long as the steps between two calls of the progress handler. */
#define WORK_PER_CALL 150000

struct sqlite3;
struct sqlite3_context;
struct Vdbe;

/* The work of the function that runs on this thread. */
struct Work {
  struct sqlite3 *db;    /* 0: no statement has called a function */
  unsigned long long n;  /* The units that aren't charged yet. One is about a comparison of two short keys */
  int isOver;            /* Whether the statement has to end */
};
static _Thread_local struct Work work __attribute__((tls_model("initial-exec")));

static int chargeWork(void);
static int callCharged(struct Vdbe*, struct sqlite3_context*);

/* Counts units of work. Returns true if the function should return at once, with any result. */
#define spendWork(N) ((work.n += (N))>=WORK_PER_CALL && chargeWork())
