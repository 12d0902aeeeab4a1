/*
** Reads the pages of a database directly from its WAL and its main file, without SQL and without the page cache.
**
** The connection is only used for its open files and its view of the WAL. It must have read the database once, so that
** the WAL is open, and must run no statement afterwards. `src/stand-ins/sqlite/src/pages.rs` makes sure of both.
*/

/* Must match the constants in `src/stand-ins/sqlite/src/pages.rs`. */
#define RQLITE_FCNTL_HAS_WAL 0x72710001
#define RQLITE_FCNTL_JOURNAL_MEMORY 0x72710002

/* Must match `State` in `src/stand-ins/sqlite/src/pages.rs`. */
typedef struct RqliteState {
  unsigned int salt;
  unsigned int nFrame;
  unsigned int nPage;
  unsigned int szPage;
} RqliteState;

static Pager *mainPager(sqlite3 *db){
  return sqlite3BtreePager(db->aDb[0].pBt);
}

/* Ends the read transaction, if one is open. */
void rqlite_pages_end(sqlite3 *db){
  Wal *pWal = mainPager(db)->pWal;
  if( pWal ) sqlite3WalEndReadTransaction(pWal);
}

/*
** Begins a read transaction, and describes the state that it sees. Sets *pChanged if that state may differ from the
** state of the previous transaction. A database without a WAL isn't locked, because such a file never changes while a
** node has it open.
*/
int rqlite_pages_begin(sqlite3 *db, RqliteState *pState, int *pChanged){
  Pager *pPager = mainPager(db);
  Wal *pWal = pPager->pWal;
  Pgno nPage = 0;
  int rc = SQLITE_OK;
  rqlite_pages_end(db);
  if( pWal ) rc = sqlite3WalBeginReadTransaction(pWal, pChanged);
  if( rc==SQLITE_OK ) rc = pagerPagecount(pPager, &nPage);
  if( rc!=SQLITE_OK ){
    rqlite_pages_end(db);
    return rc;
  }
  pState->salt = pWal ? pWal->hdr.aSalt[0] : 0;
  pState->nFrame = pWal ? pWal->hdr.mxFrame : 0;
  pState->nPage = nPage;
  pState->szPage = (unsigned int)pPager->pageSize;
  return SQLITE_OK;
}

/* Sets *piFrame to the frame of the WAL from which the open transaction reads page n, or to 0 if it reads the main file. */
int rqlite_pages_find(sqlite3 *db, unsigned int n, unsigned int *piFrame){
  Wal *pWal = mainPager(db)->pWal;
  *piFrame = 0;
  return pWal ? sqlite3WalFindFrame(pWal, n, piFrame) : SQLITE_OK;
}

/* Copies page n to aOut, which has the size of a page. iFrame is what rqlite_pages_find() has returned. */
int rqlite_pages_read(sqlite3 *db, unsigned int n, unsigned int iFrame, unsigned char *aOut){
  Pager *pPager = mainPager(db);
  int rc;
  if( iFrame ) return sqlite3WalReadFrame(pPager->pWal, iFrame, pPager->pageSize, aOut);
  rc = sqlite3OsRead(pPager->fd, aOut, pPager->pageSize, (n-1)*(i64)pPager->pageSize);
  return rc==SQLITE_IOERR_SHORT_READ ? SQLITE_OK : rc;
}

/* Returns the number of the page in a frame of the WAL, or 0 if the open transaction sees no such frame. */
unsigned int rqlite_pages_in_frame(sqlite3 *db, unsigned int iFrame){
  Wal *pWal = mainPager(db)->pWal;
  volatile u32 *aPage = 0;
  if( pWal==0 || iFrame==0 || iFrame>pWal->hdr.mxFrame ) return 0;
  if( walIndexPage(pWal, walFramePage(iFrame), &aPage)!=SQLITE_OK || aPage==0 ) return 0;
  return walFramePgno(pWal, iFrame);
}

/* Returns the mode that `PRAGMA journal_mode` reports for a pager in the mode eMode. */
static int shownJournalMode(Pager *pPager, int eMode){
  int hasWal = 0;
  sqlite3OsFileControl(pPager->fd, RQLITE_FCNTL_HAS_WAL, &hasWal);
  return hasWal ? PAGER_JOURNALMODE_WAL : eMode;
}

/*
** Returns the size at which an in-memory journal moves to a temporary file, or -1 if it never does. Unlike the journal
** file of the other journal modes, this file has no name, and small transactions don't create it at all.
*/
static int journalMemory(Pager *pPager){
  int nByte = -1;
  sqlite3OsFileControl(pPager->fd, RQLITE_FCNTL_JOURNAL_MEMORY, &nByte);
  return nByte;
}
