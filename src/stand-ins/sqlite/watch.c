/*
** Reports what a preupdate hook doesn't see, to a replay that watches how rows change: the writes to virtual tables, and
** the rows of sqlite_schema that ALTER TABLE updates. Neither takes a step more.
*/

/* The name of the connection's client data whose value is its VirtualHook. */
#define RQLITE_WATCHER "rqlite: watcher"

/* Gets the context of the preupdate hook, the arguments of xUpdate, and the rowid that xUpdate has returned. */
typedef void (*VirtualHook)(void*, const char *zTable, const Table*, int nArg, sqlite3_value **apArg, i64 iRowid);

int rqlite_watch(sqlite3 *db, VirtualHook xHook){
  return sqlite3_set_clientdata(db, RQLITE_WATCHER, (void*)xHook, 0);
}

const char *rqlite_column_name(const Table *pTab, int n){
  return pTab->aCol[n].zCnName;
}

static int isWatched(sqlite3 *db){
  return db->xPreUpdateCallback && sqlite3_get_clientdata(db, RQLITE_WATCHER);
}

/* Called by the OP_VUpdate at pOp, after the module has accepted the write. */
static void reportVirtualWrite(Vdbe *p, const Op *pOp, i64 iRowid){
  sqlite3 *db = p->db;
  HashElem *pEach;
  if( !isWatched(db) ) return;
  for(pEach=sqliteHashFirst(&db->aDb[0].pSchema->tblHash); pEach; pEach=sqliteHashNext(pEach)){
    Table *pTab = sqliteHashData(pEach);
    if( IsVirtual(pTab) && sqlite3GetVTable(db, pTab)==pOp->p4.pVtab ){
      VirtualHook xHook = (VirtualHook)sqlite3_get_clientdata(db, RQLITE_WATCHER);
      xHook(db->pPreUpdateArg, pTab->zName, pTab, pOp->p2, p->apArg, iRowid);
      return;
    }
  }
}
