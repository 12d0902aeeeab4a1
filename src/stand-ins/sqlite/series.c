/*
** The table-valued function generate_series(start, stop, step), with libSQL's results. It isn't in SQLite's
** amalgamation. The one of rusqlite returns other rows for a negative step, and overflows near the largest integer.
*/

/* The columns. The hidden ones are the arguments. */
enum { SERIES_VALUE, SERIES_START, SERIES_STOP, SERIES_STEP, SERIES_COLUMNS };

/* A plan has the bit 1<<column for each argument that is given, and one of these if the query orders by the value. */
#define SERIES_ASCENDING  0x10
#define SERIES_DESCENDING 0x20

typedef struct SeriesCursor {
  sqlite3_vtab_cursor base;
  i64 aColumn[SERIES_COLUMNS];
  u64 iTerm;      /* The value is start + iTerm*step. Counting terms instead of values avoids overflows */
  u64 iLastTerm;  /* The term of the last row */
  int isAtEnd;
} SeriesCursor;

static int seriesConnect(sqlite3 *db, void *pAux, int argc, const char *const *argv, sqlite3_vtab **ppVtab, char **pzErr){
  int rc = sqlite3_declare_vtab(db, "CREATE TABLE x(value, start HIDDEN, stop HIDDEN, step HIDDEN)");
  if( rc!=SQLITE_OK ) return rc;
  sqlite3_vtab_config(db, SQLITE_VTAB_INNOCUOUS);
  *ppVtab = sqlite3MallocZero(sizeof(sqlite3_vtab));
  return *ppVtab ? SQLITE_OK : SQLITE_NOMEM;
}

static int seriesDisconnect(sqlite3_vtab *pVtab){
  sqlite3_free(pVtab);
  return SQLITE_OK;
}

static int seriesPlan(sqlite3_vtab *pVtab, sqlite3_index_info *pInfo){
  int named = 0, given = 0, nArg = 0, column, i;
  for(column=SERIES_START; column<SERIES_COLUMNS; column++){
    for(i=0; i<pInfo->nConstraint && !(given & 1<<column); i++){
      const struct sqlite3_index_constraint *p = &pInfo->aConstraint[i];
      if( p->iColumn!=column || p->op!=SQLITE_INDEX_CONSTRAINT_EQ ) continue;
      named |= 1<<column;
      if( !p->usable ) continue;
      given |= 1<<column;
      pInfo->aConstraintUsage[i].argvIndex = ++nArg;
      pInfo->aConstraintUsage[i].omit = 1;
    }
  }
  if( !(named & 1<<SERIES_START) ){
    sqlite3_free(pVtab->zErrMsg);
    pVtab->zErrMsg = sqlite3_mprintf("generate_series() needs its first argument");
    return SQLITE_ERROR;
  }
  /* An argument comes from a table that this order of the join reads later. */
  if( given!=named ) return SQLITE_CONSTRAINT;
  pInfo->idxNum = given;
  if( pInfo->nOrderBy>0 && pInfo->aOrderBy[0].iColumn==SERIES_VALUE ){
    pInfo->idxNum |= pInfo->aOrderBy[0].desc ? SERIES_DESCENDING : SERIES_ASCENDING;
    pInfo->orderByConsumed = 1;
  }
  pInfo->estimatedRows = given & 1<<SERIES_STOP ? 1000 : 0xffffffff;
  pInfo->estimatedCost = (double)pInfo->estimatedRows;
  return SQLITE_OK;
}

static int seriesOpen(sqlite3_vtab *pVtab, sqlite3_vtab_cursor **ppCursor){
  *ppCursor = sqlite3MallocZero(sizeof(SeriesCursor));
  return *ppCursor ? SQLITE_OK : SQLITE_NOMEM;
}

static int seriesClose(sqlite3_vtab_cursor *pCursor){
  sqlite3_free(pCursor);
  return SQLITE_OK;
}

static int seriesBegin(sqlite3_vtab_cursor *pCursor, int plan, const char *zPlan, int argc, sqlite3_value **argv){
  SeriesCursor *p = (SeriesCursor*)pCursor;
  i64 *a = p->aColumn;
  u64 distance, iFarthest;
  int column, rises, isReversed;
  a[SERIES_STOP] = 0xffffffff;
  a[SERIES_STEP] = 1;
  p->isAtEnd = 0;
  for(column=SERIES_START; column<SERIES_COLUMNS; column++){
    if( !(plan & 1<<column) ) continue;
    p->isAtEnd |= sqlite3_value_type(*argv)==SQLITE_NULL;
    a[column] = sqlite3_value_int64(*argv++);
  }
  if( a[SERIES_STEP]==0 ) a[SERIES_STEP] = 1;
  rises = a[SERIES_STEP]>0;
  p->isAtEnd |= rises ? a[SERIES_START]>a[SERIES_STOP] : a[SERIES_START]<a[SERIES_STOP];
  distance = (u64)a[SERIES_STOP] - (u64)a[SERIES_START];
  iFarthest = rises ? distance/(u64)a[SERIES_STEP] : -distance/-(u64)a[SERIES_STEP];
  isReversed = plan & (rises ? SERIES_DESCENDING : SERIES_ASCENDING);
  p->iTerm = isReversed ? iFarthest : 0;
  p->iLastTerm = isReversed ? 0 : iFarthest;
  return SQLITE_OK;
}

static int seriesAdvance(sqlite3_vtab_cursor *pCursor){
  SeriesCursor *p = (SeriesCursor*)pCursor;
  p->isAtEnd = p->iTerm==p->iLastTerm;
  p->iTerm += p->iTerm<p->iLastTerm ? 1 : -1;
  return SQLITE_OK;
}

static int seriesIsAtEnd(sqlite3_vtab_cursor *pCursor){
  return ((SeriesCursor*)pCursor)->isAtEnd;
}

static int seriesColumn(sqlite3_vtab_cursor *pCursor, sqlite3_context *pCtx, int column){
  SeriesCursor *p = (SeriesCursor*)pCursor;
  p->aColumn[SERIES_VALUE] = (i64)((u64)p->aColumn[SERIES_START] + p->iTerm*(u64)p->aColumn[SERIES_STEP]);
  sqlite3_result_int64(pCtx, p->aColumn[column]);
  return SQLITE_OK;
}

static int seriesRowid(sqlite3_vtab_cursor *pCursor, sqlite3_int64 *pRowid){
  *pRowid = (i64)(((SeriesCursor*)pCursor)->iTerm + 1);
  return SQLITE_OK;
}

static const sqlite3_module seriesModule = {
  .xConnect = seriesConnect, .xDisconnect = seriesDisconnect, .xBestIndex = seriesPlan, .xOpen = seriesOpen,
  .xClose = seriesClose, .xFilter = seriesBegin, .xNext = seriesAdvance, .xEof = seriesIsAtEnd, .xColumn = seriesColumn,
  .xRowid = seriesRowid,
};
