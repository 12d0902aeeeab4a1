/*
** Switches: behaviour of the changed SQLite that a connection can choose. All are off at first. Most exist because an old log entry must
** have the result that it had under the rules of its time.
*/

/* The same values are in `Switch` in `src/lib.rs`. */
#define RQLITE_DROP_SPARES_CHILDREN 1
#define RQLITE_LEAVES_FREE_PAGES    2
#define RQLITE_CLEARS_FREED_PAGES   4
#define RQLITE_SAMPLES_PARAMETERS   8

/* The name of the connection's client data whose value is the set of switches that are on. */
#define RQLITE_SWITCHES "rqlite: switches"

static int switchesOf(sqlite3 *db){
  return SQLITE_PTR_TO_INT(sqlite3_get_clientdata(db, RQLITE_SWITCHES));
}

int rqlite_set_switch(sqlite3 *db, int bit, int isOn){
  int switches = isOn ? switchesOf(db) | bit : switchesOf(db) & ~bit;
  return sqlite3_set_clientdata(db, RQLITE_SWITCHES, SQLITE_INT_TO_PTR(switches), 0);
}

static int sparesChildren(sqlite3 *db){
  return switchesOf(db) & RQLITE_DROP_SPARES_CHILDREN;
}

/*
** While foreign keys are enforced, SQLite deletes all rows of a table before it drops it. That has two effects. Rows of other tables that
** refer to these rows are deleted or changed, or the statement fails because of them. And deferred violations by the table's own rows are
** resolved. To leave out only the first effect, the index of the foreign keys by their parent table is hidden meanwhile.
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
** Whether a free page must be saved in the journal before it is used again.
**
** SQLite doesn't save it, because the content of a free page doesn't matter to it. After the rollback of a savepoint or a statement, such
** a page has its old content if it had left the cache meanwhile, and otherwise the new one. Nodes compare all bytes of their files, and
** their caches differ. Only connections with secure_delete write files that are compared.
*/
static int restoresFreePages(BtShared *pBt){
  return (pBt->btsFlags & BTS_SECURE_DELETE) && pBt->pPager->nSavepoint>0 && !(switchesOf(pBt->db) & RQLITE_LEAVES_FREE_PAGES);
}

/*
** Whether a page is filled with zeros when it is freed, as secure_delete does in an unchanged SQLite. Dropping a table then writes all of it.
**
** Otherwise a free page keeps its last content, which is the same on all nodes: under secure_delete, SQLite never leaves out the write of a
** changed page because it has become free.
*/
static int clearsFreedPages(BtShared *pBt){
  return (pBt->btsFlags & BTS_SECURE_DELETE) && (switchesOf(pBt->db) & RQLITE_CLEARS_FREED_PAGES);
}

/*
** Makes a page from the list of free pages writable, and fills it with zeros if that wasn't done when it was freed.
**
** SQLite reads the old content of such a page only if the same transaction has freed it, and doesn't overwrite all of it: the rest of the
** last page of a long value stays. Nodes divide their writes into transactions differently, so that rest would differ.
*/
static int reuseFreePage(BtShared *pBt, MemPage *pPage){
  int rc = sqlite3PagerWrite(pPage->pDbPage);
  if( rc==SQLITE_OK && (pBt->btsFlags & BTS_SECURE_DELETE) && !clearsFreedPages(pBt) ) memset(pPage->aData, 0, pBt->pageSize);
  return rc;
}

/*
** Whether the planner compares the values of parameters with the samples in sqlite_stat4. It then has to plan a statement again for each new
** value, which takes several times as long as running a short query. Literals are always compared.
*/
static int samplesParameters(sqlite3 *db){
  return switchesOf(db) & RQLITE_SAMPLES_PARAMETERS;
}
