/*
** Switches turn behaviour of the patched SQLite on or off for one connection. All are off on a new connection. Most
** exist because an old log entry must give the same result as under the rules that applied when it was written.
*/

/* The same values are in `Switch` in `src/stand-ins/sqlite/src/lib.rs`. */
#define RQLITE_DROP_SPARES_CHILDREN 1
#define RQLITE_LEAVES_FREE_PAGES    2
#define RQLITE_CLEARS_FREED_PAGES   4
#define RQLITE_SAMPLES_PARAMETERS   8
#define RQLITE_LACKS_ADDED_FUNCTIONS 16
#define RQLITE_ONLY_DECLARED_SHADOWS 32
#define RQLITE_WORKS_FOR_FREE       64
#define RQLITE_KEEPS_REUSED_TRUNKS  128
#define RQLITE_PRAGMA_SETS_ERASURE  256
#define RQLITE_ERASES               512
#define RQLITE_ERASES_FOR_CLUSTER   1024
#define RQLITE_CLEARS_UNREPORTED    2048

/* The name of the connection's client data whose value is the set of switches that are on. */
#define RQLITE_SWITCHES "rqlite: switches"

static int switchesOf(sqlite3 *db){
  return SQLITE_PTR_TO_INT(sqlite3_get_clientdata(db, RQLITE_SWITCHES));
}

int rqlite_set_switch(sqlite3 *db, int bit, int isOn){
  int switches = isOn ? switchesOf(db) | bit : switchesOf(db) & ~bit;
  return sqlite3_set_clientdata(db, RQLITE_SWITCHES, SQLITE_INT_TO_PTR(switches), 0);
}

int rqlite_has_switch(sqlite3 *db, int bit){
  return (switchesOf(db) & bit)!=0;
}

static int sparesChildren(sqlite3 *db){
  return switchesOf(db) & RQLITE_DROP_SPARES_CHILDREN;
}

/*
** While foreign keys are enforced, SQLite deletes all rows of a table before it drops the table. That has two effects.
** First, child rows in other tables are deleted or changed, or make the statement fail. Second, deferred violations by
** the table's own rows are resolved. RQLITE_DROP_SPARES_CHILDREN suppresses only the first effect. To do so, it
** temporarily hides the hash table in which SQLite looks up foreign keys by their parent table.
*/
static void deleteRowsBeforeDrop(Parse *pParse, SrcList *pName, Table *pTab){
  Hash *pByParent = &pTab->pSchema->fkeyHash;
  Hash hidden = *pByParent;
  int spares = sparesChildren(pParse->db);
  if( spares ) sqlite3HashInit(pByParent);
  sqlite3FkDropTable(pParse, pName, pTab);
  if( spares ) *pByParent = hidden;
}

/*
** Whether a free page must be saved in the journal before it is reused.
**
** An unpatched SQLite doesn't save the page, because it never looks at the content of a free page. After the rollback
** of a savepoint or a statement, the content of such a page then depends on whether the page had left the cache in the
** meantime. The caches of the nodes differ, but the nodes compare all bytes of their files. The page is saved only on
** connections with secure_delete, since only these write files that are compared.
*/
static int restoresFreePages(BtShared *pBt){
  return (pBt->btsFlags & BTS_SECURE_DELETE) && pBt->pPager->nSavepoint>0 && !(switchesOf(pBt->db) & RQLITE_LEAVES_FREE_PAGES);
}

/*
** Whether a page is filled with zeros when it is freed, as secure_delete does in an unpatched SQLite. Dropping a table
** then writes all its pages.
**
** Otherwise a free page keeps its last content. That content is the same on all nodes, because under secure_delete
** SQLite writes every changed page, even if the page has been freed since the change.
*/
static int clearsFreedPages(BtShared *pBt){
  const int reasons = RQLITE_CLEARS_FREED_PAGES | RQLITE_ERASES | RQLITE_ERASES_FOR_CLUSTER;
  return (pBt->btsFlags & BTS_SECURE_DELETE) && (switchesOf(pBt->db) & reasons);
}

/*
** Runs a client's PRAGMA secure_delete, whose value is *pValue, or -1 if it only asks. SQLite's own flag is always on in a
** writer, so the pragma sets and returns a switch instead. Returns false on the server's own connections.
*/
static int runErasurePragma(sqlite3 *db, int *pValue){
  if( !(switchesOf(db) & RQLITE_PRAGMA_SETS_ERASURE) ) return 0;
  if( *pValue>=0 ) rqlite_set_switch(db, RQLITE_ERASES, *pValue);
  *pValue = rqlite_has_switch(db, RQLITE_ERASES);
  return 1;
}

/*
** Makes a page from the freelist writable, and fills it with zeros unless all pages get them when they are freed.
**
** When SQLite reuses a free page, it reads the old content only if the same transaction has freed the page. It also
** doesn't always overwrite the whole page: the unused end of the last overflow page of a long value keeps its bytes.
** Nodes group their writes into transactions differently, so without the zeros these bytes would differ between nodes.
*/
static int reuseFreePage(BtShared *pBt, MemPage *pPage){
  int rc = sqlite3PagerWrite(pPage->pDbPage);
  if( rc==SQLITE_OK && (pBt->btsFlags & BTS_SECURE_DELETE) && !(switchesOf(pBt->db) & RQLITE_CLEARS_FREED_PAGES) ){
    memset(pPage->aData, 0, pBt->pageSize);
  }
  return rc;
}

/*
** Fills a page with zeros that has listed other free pages, and is now reused itself. It still has deleted rows behind that
** list, which would otherwise stay in the unused end of an overflow page, and so get into backups.
*/
static void clearReusedTrunk(BtShared *pBt, MemPage *pPage){
  if( (pBt->btsFlags & BTS_SECURE_DELETE) && !(switchesOf(pBt->db) & RQLITE_KEEPS_REUSED_TRUNKS) ){
    memset(pPage->aData, 0, pBt->pageSize);
  }
}

/*
** Whether the planner compares the values of parameters with the samples in sqlite_stat4. It then has to plan a statement again for each new
** value, which takes several times as long as running a short query. Literals are always compared.
*/
static int samplesParameters(sqlite3 *db){
  return switchesOf(db) & RQLITE_SAMPLES_PARAMETERS;
}

/*
** Whether a DELETE of all rows may clear its table in one step. A preupdate hook then sees none of these rows.
*/
static int mayClearTable(sqlite3 *db){
  return db->xPreUpdateCallback==0 || (switchesOf(db) & RQLITE_CLEARS_UNREPORTED);
}
