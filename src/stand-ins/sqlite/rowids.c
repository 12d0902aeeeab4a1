/*
** Lets the server choose the rowid of a new row, where SQLite would take the next free one. The chooser is in
** `src/stand-ins/sqlite/src/rowids.rs`.
*/

int rqlite_has_rowid_chooser(void);
sqlite3_int64 rqlite_choose_rowid(const char *zTable, sqlite3_int64 iUsual, const sqlite3_int64 *piCounter);
void rqlite_rowid_is_taken(const char *zTable);

/*
** Returns the table for which the OP_NewRowid at pOp generates a rowid. The table is found in the OP_Insert that
** follows. Returns 0 for the rows of SQLite's own tables, and for those of CREATE TABLE ... AS.
*/
static const Table *tableOfNewRow(const Vdbe *p, const Op *pOp){
  const Op *pNext;
  for(pNext=pOp+1; pNext<p->aOp+p->nOp; pNext++){
    if( pNext->opcode==OP_Insert && pNext->p1==pOp->p1 ) return pNext->p4type==P4_TABLE ? pNext->p4.pTab : 0;
  }
  return 0;
}

/* Returns the register with the largest rowid that the table has ever had, or 0 if the table has no AUTOINCREMENT. */
static Mem *counterOfNewRow(const Vdbe *p, const Op *pOp){
  const VdbeFrame *pFrame = p->pFrame;
  Mem *pCounter;
  if( pOp->p3==0 ) return 0;
  /* A trigger uses the registers of the statement that has fired it. */
  while( pFrame && pFrame->pParent ) pFrame = pFrame->pParent;
  pCounter = pFrame ? &pFrame->aMem[pOp->p3] : &p->aMem[pOp->p3];
  sqlite3VdbeMemIntegerify(pCounter);
  return pCounter;
}

/*
** Called by OP_NewRowid. On entry, *piRowid is one more than the largest rowid in the table. If the chooser returns a
** rowid that no row has, this function stores it in *piRowid, and returns SQLITE_OK. It returns SQLITE_NOTFOUND if
** SQLite should choose the rowid as usual.
*/
static int chooseRowid(Vdbe *p, const Op *pOp, VdbeCursor *pC, i64 *piRowid){
  const Table *pTab;
  Mem *pCounter;
  i64 iChosen;
  if( pC->isEphemeral || pC->iDb!=0 || pC->useRandomRowid || !rqlite_has_rowid_chooser() ) return SQLITE_NOTFOUND;
  if( (pTab = tableOfNewRow(p, pOp))==0 ) return SQLITE_NOTFOUND;
  pCounter = counterOfNewRow(p, pOp);
  iChosen = rqlite_choose_rowid(pTab->zName, *piRowid, pCounter ? &pCounter->u.i : 0);
  if( iChosen==0 ) return SQLITE_NOTFOUND;
  if( iChosen<*piRowid ){
    /* SQLite assumes that the result of OP_NewRowid is unused, and would overwrite a row that has this rowid. */
    int isMissing = 0;
    int rc = sqlite3BtreeTableMoveto(pC->uc.pCursor, iChosen, 0, &isMissing);
    if( rc!=SQLITE_OK ) return rc;
    if( !isMissing ){
      rqlite_rowid_is_taken(pTab->zName);
      return SQLITE_NOTFOUND;
    }
  }
  if( pCounter ) pCounter->u.i = MAX(pCounter->u.i, iChosen);
  pC->seekResult = 0;
  pC->deferredMoveto = 0;
  pC->cacheStatus = CACHE_STALE;
  *piRowid = iChosen;
  return SQLITE_OK;
}
