/*
** Functions that let the server keep prepared statements, and find out what they do.
*/

/* The flags of a connection that a client's pragmas can set, and that decide how a statement is compiled. `Pragmas` has the same order. */
static const u64 aPragmaFlag[] = { SQLITE_ForeignKeys, SQLITE_DeferFKs, SQLITE_RecTriggers, SQLITE_LegacyAlter };

/* A flag in Vdbe.prepFlags: the owner of the statement runs it only under the pragmas for which it was prepared. */
#define RQLITE_PREPARE_KEPT 0x40
#if (SQLITE_PREPARE_MASK | SQLITE_PREPARE_SAVESQL) & RQLITE_PREPARE_KEPT
#error "SQLite now uses this flag itself"
#endif

/* Returns a bit for each of these pragmas that is on. */
int rqlite_pragmas(sqlite3 *db){
  int i, bits = 0;
  for(i=0; i<ArraySize(aPragmaFlag); i++) bits |= (db->flags & aPragmaFlag[i]) ? 1<<i : 0;
  return bits;
}

/*
** Sets these pragmas. A PRAGMA statement would expire all prepared statements of the connection. This function doesn't
** expire read-only statements, which the pragmas don't affect, or statements that were passed to
** rqlite_keep_statement().
*/
void rqlite_set_pragmas(sqlite3 *db, int bits){
  Vdbe *p;
  int i;
  if( bits==rqlite_pragmas(db) ) return;
  for(i=0; i<ArraySize(aPragmaFlag); i++){
    db->flags = (bits & 1<<i) ? db->flags | aPragmaFlag[i] : db->flags & ~aPragmaFlag[i];
  }
  for(p=db->pVdbe; p; p=p->pVNext){
    if( !p->readOnly && !(p->prepFlags & RQLITE_PREPARE_KEPT) ) p->expired = 1;
  }
}

void rqlite_keep_statement(sqlite3_stmt *pStmt){
  ((Vdbe*)pStmt)->prepFlags |= RQLITE_PREPARE_KEPT;
}

/* Prepares the statement again if the values of its parameters call for another plan. Its first step would do so otherwise. */
int rqlite_plan_statement(sqlite3_stmt *pStmt){
  Vdbe *p = (Vdbe*)pStmt;
  sqlite3 *db = p->db;
  int rc;
  if( !p->expired ) return SQLITE_OK;
  sqlite3_mutex_enter(db->mutex);
  rc = sqlite3ApiExit(db, sqlite3Reprepare(p));
  sqlite3_mutex_leave(db->mutex);
  return rc;
}

static int hasWritableVirtualTable(const Op *aOp, int nOp){
  int i;
  for(i=0; i<nOp; i++){
    if( aOp[i].p4type==P4_VTAB && aOp[i].p4.pVtab->pMod->pModule->xUpdate ) return 1;
  }
  return 0;
}

/* Whether the statement or one of its triggers reads or writes a virtual table that can be written, such as a full-text index. */
int rqlite_uses_virtual_table(sqlite3_stmt *pStmt){
  Vdbe *p = (Vdbe*)pStmt;
  SubProgram *pTrigger;
  for(pTrigger=p->pProgram; pTrigger; pTrigger=pTrigger->pNext){
    if( hasWritableVirtualTable(pTrigger->aOp, pTrigger->nOp) ) return 1;
  }
  return hasWritableVirtualTable(p->aOp, p->nOp);
}

/* Returns a number that rises whenever the connection is about to change a page of the main database. */
unsigned int rqlite_page_changes(sqlite3 *db){
  return sqlite3BtreePager(db->aDb[0].pBt)->nPageChange;
}

/*
** Whether one of SQLite's counters of deferred foreign key violations isn't 0. A counter is negative if the transaction
** has inserted parents for rows that were orphans before it began. A negative counter would hide violations by later
** statements.
*/
int rqlite_has_deferred_counts(sqlite3 *db){
  return db->nDeferredCons!=0 || db->nDeferredImmCons!=0;
}
