/*
** SQLite, with the options of this project and with mathematical functions that give the same bits on every machine.
** Clients can see most options (PRAGMA compile_options), and the nodes of a cluster compare them.
*/

/* sqlite3.c defines these before it includes its first header. They are needed here, since <math.h> comes earlier. */
#define _GNU_SOURCE 1
#define _FILE_OFFSET_BITS 64
#define _LARGEFILE_SOURCE 1
#include <math.h>
#include <stdlib.h>

#if defined(__FAST_MATH__) || (defined(__FINITE_MATH_ONLY__) && __FINITE_MATH_ONLY__)
#error "SQLite would be compiled with -ffast-math, but all nodes of a cluster must compute the same: remove it from CFLAGS"
#endif
#if defined(__FLT_EVAL_METHOD__) && __FLT_EVAL_METHOD__ != 0
#error "SQLite would compute with more digits than other nodes: add -msse2 -mfpmath=sse to CFLAGS"
#endif

/* rqlite has these options too, except for the mathematical functions, which v10 lacks. */
#define SQLITE_ENABLE_COLUMN_METADATA 1
#define SQLITE_ENABLE_DBSTAT_VTAB 1
#define SQLITE_ENABLE_FTS3 1
#define SQLITE_ENABLE_FTS3_PARENTHESIS 1
#define SQLITE_ENABLE_FTS5 1
#define SQLITE_ENABLE_GEOPOLY 1
#define SQLITE_ENABLE_MATH_FUNCTIONS 1
#define SQLITE_ENABLE_PREUPDATE_HOOK 1
#define SQLITE_ENABLE_RTREE 1
#define SQLITE_ENABLE_SESSION 1
#define SQLITE_OMIT_DEPRECATED 1
#define SQLITE_OMIT_SHARED_CACHE 1

/* rusqlite sets these. A database may rely on those that add functions or keep statistics. */
#define SQLITE_DEFAULT_FOREIGN_KEYS 1
#define SQLITE_ENABLE_API_ARMOR 1
#define SQLITE_ENABLE_LOAD_EXTENSION 1
#define SQLITE_ENABLE_STAT4 1
#define SQLITE_SOUNDEX 1
#define SQLITE_THREADSAFE 1
#define SQLITE_USE_URI 1
#define HAVE_ISNAN 1
#define HAVE_LOCALTIME_R 1
#define HAVE_USLEEP 1

/* For median(): see `src/stand-ins/sqlite/added.c`. */
#define SQLITE_ENABLE_PERCENTILE 1

/* SQLite's default depends on the platform, and SQL can read the value. */
#define SQLITE_MAX_MMAP_SIZE 0x7fff0000

/*
** The results of the C library's functions differ in the last digits between versions and processors. SQLite calls
** these replacements instead, which are defined in `src/stand-ins/sqlite/src/math.rs`.
*/
double rqlite_acos(double);
double rqlite_acosh(double);
double rqlite_asin(double);
double rqlite_asinh(double);
double rqlite_atan(double);
double rqlite_atan2(double, double);
double rqlite_atanh(double);
double rqlite_ceil(double);
double rqlite_cos(double);
double rqlite_cosh(double);
double rqlite_exp(double);
double rqlite_floor(double);
double rqlite_fmod(double, double);
double rqlite_log(double);
double rqlite_log10(double);
double rqlite_log2(double);
double rqlite_pow(double, double);
double rqlite_sin(double);
double rqlite_sinh(double);
double rqlite_sqrt(double);
double rqlite_tan(double);
double rqlite_tanh(double);
double rqlite_trunc(double);
void rqlite_sort(double*, unsigned int);
#define acos rqlite_acos
#define acosh rqlite_acosh
#define asin rqlite_asin
#define asinh rqlite_asinh
#define atan rqlite_atan
#define atan2 rqlite_atan2
#define atanh rqlite_atanh
#define ceil rqlite_ceil
#define cos rqlite_cos
#define cosh rqlite_cosh
#define exp rqlite_exp
#define floor rqlite_floor
#define fmod rqlite_fmod
#define log rqlite_log
#define log10 rqlite_log10
#define log2 rqlite_log2
#define pow rqlite_pow
#define sin rqlite_sin
#define sinh rqlite_sinh
#define sqrt rqlite_sqrt
#define tan rqlite_tan
#define tanh rqlite_tanh
#define trunc rqlite_trunc

/* If a later SQLite uses more of the C library's functions, it doesn't compile until they are added above. */
#pragma GCC poison cbrt erf erfc exp2 exp10 expm1 fma hypot ldexp lgamma log1p nearbyint remainder rint tgamma
#pragma GCC poison acosl asinl atanl ceill cosl expl floorl fmodl logl powl sinl sqrtl strtod strtof strtold tanl

/*
** SQLite lists the version of the compiler among its options, where SQL can read it and write it to a table. Without
** these two names, it doesn't know the version. It uses them for nothing else.
*/
#undef __VERSION__
#undef __clang_major__

/* The patched source calls these functions, which are defined in the files that are included after it. */
struct BtShared;
struct FuncDef;
struct MemPage;
struct sqlite3_value;
struct Module;
struct Pager;
struct Parse;
struct SrcList;
struct Table;
struct Vdbe;
struct VdbeCursor;
struct VdbeOp;
struct sqlite3;
static int shownJournalMode(struct Pager*, int);
static int journalMemory(struct Pager*);
static int restoresFreePages(struct BtShared*);
static int clearsFreedPages(struct BtShared*);
static int reuseFreePage(struct BtShared*, struct MemPage*);
static void clearReusedTrunk(struct BtShared*, struct MemPage*);
static int runErasurePragma(struct sqlite3*, int*);
static int hasSpelledBlob(const struct Vdbe*);
static int checkBlob(struct Vdbe*, const struct VdbeOp*, const struct sqlite3_value*);
static int samplesParameters(struct sqlite3*);
static int mayClearTable(struct sqlite3*);
static int isWatched(struct sqlite3*);
static void reportVirtualWrite(struct Vdbe*, const struct VdbeOp*, long long);
static int chooseRowid(struct Vdbe*, const struct VdbeOp*, struct VdbeCursor*, long long*);
int rqlite_draw_rowid(long long*);
static int sparesChildren(struct sqlite3*);
static void deleteRowsBeforeDrop(struct Parse*, struct SrcList*, struct Table*);
static int isHiddenFunction(struct sqlite3*, struct FuncDef*);
static struct Module *withAddedModules(struct sqlite3*, const char*, struct Module*);
static int isShadow(struct sqlite3*, struct Table*);
#define RQLITE_OPEN_JOURNAL (SQLITE_OPEN_TEMP_JOURNAL | SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_EXCLUSIVE \
                             | SQLITE_OPEN_DELETEONCLOSE)

/* sqlite3.c is SQLite's source with the patches of `src/stand-ins/sqlite/changes.rs`. */
#include "depth.h"
#include "work.h"
#include "sqlite3.c"
#include "depth.c"
#include "schema.c"
#include "scans.c"
#include "pages.c"
#include "rowids.c"
#include "statements.c"
#include "switches.c"
#include "work.c"
#include "spelled.c"
#include "series.c"
#include "added.c"
#include "shadows.c"
#include "watch.c"

/* Sets what changes() and total_changes() return. SQLite itself has such a function only for last_insert_rowid(). */
void rqlite_set_changes(sqlite3 *db, sqlite3_int64 nChange, sqlite3_int64 nTotal){
  db->nChange = nChange;
  db->nTotalChange = nTotal;
}

/*
** Makes the result of an SQL function a blob of n bytes, and returns them for the caller to fill. Returns 0, and sets the error, if the
** memory is refused. It allocates exactly what sqlite3_result_blob() does for SQLITE_TRANSIENT, but the caller needs no buffer of its
** own. The caller has checked n against SQLITE_LIMIT_LENGTH.
*/
unsigned char *rqlite_result_blob_to_fill(sqlite3_context *pCtx, int n){
  Mem *pOut = pCtx->pOut;
  if( sqlite3VdbeMemClearAndResize(pOut, MAX(n,32)) ){
    sqlite3_result_error_nomem(pCtx);
    return 0;
  }
  pOut->n = n;
  pOut->flags = MEM_Blob;
  pOut->enc = pCtx->enc;
  memset(pOut->z, 0, n);
  return (unsigned char*)pOut->z;
}

/* Returns the value of the last `PRAGMA auto_vacuum`, which the next VACUUM gives the database, or -1 if there was none. */
int rqlite_next_auto_vacuum(sqlite3 *db){
  return db->nextAutovac;
}

/* Sets that value without changing the database, as the pragma may do. */
void rqlite_set_next_auto_vacuum(sqlite3 *db, int mode){
  db->nextAutovac = (signed char)mode;
}

/*
** For a preupdate hook: returns the name of column n in the table whose row changes, and sets *pIsVirtual if it is a
** virtual generated column. Returns 0 if there is no such column, and for the first column of a shadow table, in which a
** virtual table keeps its data.
*/
const char *rqlite_changed_column(sqlite3 *db, int n, int *pIsVirtual){
  Table *pTab = db->pPreUpdate ? db->pPreUpdate->pTab : 0;
  if( pTab==0 || !IsOrdinaryTable(pTab) || (n==0 && isChangeOfModule(db)) || n>=pTab->nCol ) return 0;
  *pIsVirtual = (pTab->aCol[n].colFlags & COLFLAG_VIRTUAL)!=0;
  return pTab->aCol[n].zCnName;
}

/*
** Copies page n of the main database to aOut, which has room for the largest page. Sets *pSize to its size, or to 0 if there is
** no such page. The caller has a read transaction open.
*/
int rqlite_read_page(sqlite3 *db, unsigned int n, unsigned char *aOut, int *pSize){
  int rc = SQLITE_OK;
  Btree *p = db->aDb[0].pBt;
  sqlite3_mutex_enter(db->mutex);
  sqlite3BtreeEnter(p);
  *pSize = n<=sqlite3BtreeLastPage(p) ? sqlite3BtreeGetPageSize(p) : 0;
  if( n==PENDING_BYTE_PAGE(p->pBt) ){
    /* This is the lock-byte page, in which SQLite stores nothing. */
    memset(aOut, 0, *pSize);
  }else if( *pSize ){
    DbPage *pPage;
    rc = sqlite3PagerGet(sqlite3BtreePager(p), n, &pPage, 0);
    if( rc==SQLITE_OK ){
      memcpy(aOut, sqlite3PagerGetData(pPage), *pSize);
      sqlite3PagerUnref(pPage);
    }
  }
  sqlite3BtreeLeave(p);
  sqlite3_mutex_leave(db->mutex);
  return rc;
}

/* Returns the number of the lock-byte page. SQLite stores nothing in it, even if the database extends beyond it. */
unsigned int rqlite_locked_page(sqlite3 *db){
  return PENDING_BYTE_PAGE(db->aDb[0].pBt->pBt);
}

/*
** Replaces the content of page n of the main database with the nData bytes at aData. The caller has a write transaction
** open, and is responsible for the content: this function checks only that the page exists, and that nData is the page
** size.
*/
int rqlite_write_page(sqlite3 *db, unsigned int n, const unsigned char *aData, unsigned int nData){
  Btree *p = db->aDb[0].pBt;
  DbPage *pPage;
  int rc = SQLITE_MISUSE;
  sqlite3_mutex_enter(db->mutex);
  sqlite3BtreeEnter(p);
  if( n>0 && n<=sqlite3BtreeLastPage(p) && nData==(unsigned int)sqlite3BtreeGetPageSize(p) && p->inTrans==TRANS_WRITE ){
    /* A virtual table may keep a cursor open. Save its position, so that it seeks its row again before its next use. */
    invalidateAllOverflowCache(p->pBt);
    rc = saveAllCursors(p->pBt, 0, 0);
  }
  if( rc==SQLITE_OK ) rc = sqlite3PagerGet(sqlite3BtreePager(p), n, &pPage, 0);
  if( rc==SQLITE_OK ){
    rc = sqlite3PagerWrite(pPage);
    if( rc==SQLITE_OK ){
      memcpy(sqlite3PagerGetData(pPage), aData, nData);
      /* Refresh what SQLite has cached about the page, such as its number of cells. */
      pageReinit(pPage);
    }
    sqlite3PagerUnref(pPage);
  }
  sqlite3BtreeLeave(p);
  sqlite3_mutex_leave(db->mutex);
  return rc;
}

/*
** Truncates the main database to nPage pages when the transaction is committed. The caller has already written in this
** transaction, and has put nPage into the header of the file.
*/
void rqlite_cut_pages(sqlite3 *db, unsigned int nPage){
  Btree *p = db->aDb[0].pBt;
  sqlite3_mutex_enter(db->mutex);
  sqlite3BtreeEnter(p);
  p->pBt->nPage = nPage;
  p->pBt->bDoTruncate = 1;
  sqlite3BtreeLeave(p);
  sqlite3_mutex_leave(db->mutex);
}

/* Whether a virtual table is being connected. Statements that are prepared during that time belong to that table. */
int rqlite_is_connecting(sqlite3 *db){
  return db->pVtabCtx!=0;
}
