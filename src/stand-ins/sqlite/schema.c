/*
** Keeps the schema in memory the same as if it had just been read from the file.
**
** SQLite reads the schema once, and then updates its copy in memory with each CREATE and DROP. The updated copy is
** almost the same as a freshly read one, but not quite. The differences affect query plans, and the order in which
** ANALYZE, REINDEX and some pragmas go through the tables. A node that has just restarted would therefore compute other
** results than a node that hasn't, and their data would diverge. Reloading the schema after each change is safe, but
** slow if there are thousands of tables.
**
** The functions here remove the differences instead. These are:
**
** - The order of the tables. It depends on the order in which they were added to the hash table, and on the size that
**   the hash table had at the time. A new table is added last, as a reload would add it. But a dropped table can affect
**   the order of the others, and sqlite_sequence is added before the table that precedes it in the file. In these cases
**   all tables are added again, in the order of a reload.
** - Indexes without statistics get their row estimates when they are created. A reload computes the estimates at its
**   end, when it knows the final columns of the key and the size of the table.
** - Views cache the names of their columns, their width, and whether some columns are generated. After a reload, none
**   of this is known.
** - Virtual tables stay connected, and their modules remember what the schema contained when they were connected. After
**   a reload, no virtual table is connected.
**
** `src/db/binding/schema.rs` decides when these functions are enough, and when the schema has to be reloaded.
**
** Everything else is the same: in both cases, SQLite parses the text in sqlite_schema, and the newest index, trigger or
** foreign key comes first. After ALTER TABLE, and after a change was rolled back, SQLite itself reloads the schema.
*/

/*
** Whether new rows of sqlite_schema were added at its end. Near the largest rowid, SQLite may have chosen random ones.
**
** Like any query, this reads the schema if SQLite has dropped its copy, or if the file has another version of it.
*/
static int areRowsAppended(sqlite3 *db){
  sqlite3_stmt *pStmt = 0;
  int areAppended = sqlite3_prepare_v2(db, "SELECT max(rowid) FROM main.sqlite_schema", -1, &pStmt, 0)==SQLITE_OK
                 && sqlite3_step(pStmt)==SQLITE_ROW && sqlite3_column_int64(pStmt, 0)<LARGEST_INT64/2;
  return sqlite3_finalize(pStmt)==SQLITE_OK && areAppended;
}

/*
** Fills aOrder with the elements of the hash table of tables, in the order in which a reload reads them. Returns false
** if the tables in memory aren't those in the file.
**
** SQLite's hash tables have at most 64 buckets, so looking up each table there would take quadratic time. aSlot serves
** as a larger, temporary hash table instead. It must be empty, and have more slots than there are tables.
*/
static int listTables(sqlite3 *db, HashElem **aOrder, HashElem **aSlot, unsigned int nSlot){
  Hash *pTables = &db->aDb[0].pSchema->tblHash;
  HashElem listed = {0, 0, 0, "", 0};
  HashElem *k;
  sqlite3_stmt *pStmt = 0;
  const char *zName = LEGACY_SCHEMA_TABLE;
  unsigned int i, n = 0;
  int rc;

  for(k=sqliteHashFirst(pTables); k; k=sqliteHashNext(k)){
    for(i=k->h%nSlot; aSlot[i]; i=(i+1)%nSlot){}
    aSlot[i] = k;
  }
  rc = sqlite3_prepare_v2(db,
      "SELECT name FROM main.sqlite_schema WHERE type IN ('table', 'view') ORDER BY rowid", -1, &pStmt, 0);
  while( zName && (rc==SQLITE_OK || rc==SQLITE_ROW) ){
    unsigned int h = strHash(zName);
    for(i=h%nSlot; (k = aSlot[i])!=0; i=(i+1)%nSlot){
      if( k!=&listed && k->h==h && sqlite3StrICmp(k->pKey, zName)==0 ) break;
    }
    if( k==0 ) break;
    aOrder[n++] = k;
    aSlot[i] = &listed;
    rc = sqlite3_step(pStmt);
    zName = (const char*)sqlite3_column_text(pStmt, 0);
  }
  return sqlite3_finalize(pStmt)==SQLITE_OK && rc==SQLITE_DONE && n==pTables->count;
}

/*
** Gives the tables the order that they have after a reload. Returns false, and changes nothing, if that isn't possible.
*/
static int orderTables(sqlite3 *db){
  Hash *pTables = &db->aDb[0].pSchema->tblHash;
  unsigned int i, n = pTables->count;
  HashElem **aOrder = sqlite3MallocZero((u64)3*n*sizeof(HashElem*));
  int isListed = aOrder && listTables(db, aOrder, aOrder+n, 2*n);
  if( isListed ){
    sqlite3_free(pTables->ht);
    sqlite3HashInit(pTables);
    for(i=0; i<n; i++){
      /* This is sqlite3HashInsert without the look-up, for an element that exists. */
      pTables->count++;
      if( pTables->count>=5 && pTables->count>2*pTables->htsize ) rehash(pTables, pTables->count*3);
      insertElement(pTables, pTables->ht ? &pTables->ht[aOrder[i]->h%pTables->htsize] : 0, aOrder[i]);
    }
  }
  sqlite3_free(aOrder);
  return isListed;
}

/* Disconnects a virtual table, and undoes what sqlite3_declare_vtab and vtabCallConstructor have stored in it. */
static void disconnectTable(sqlite3 *db, Table *pTab){
  sqlite3VtabDisconnect(db, pTab);
  sqlite3DeleteColumnNames(db, pTab);
  if( pTab->pIndex ) sqlite3FreeIndex(db, pTab->pIndex);
  pTab->pIndex = 0;
  pTab->nNVCol = 0;
  pTab->tabFlags &= ~(TF_WithoutRowid|TF_NoVisibleRowid|TF_HasHidden|TF_OOOHidden);
}

/* Removes what views and virtual tables have cached when they were used. */
static void forgetColumns(sqlite3 *db){
  HashElem *k;
  sqliteViewResetAll(db, 0);
  for(k=sqliteHashFirst(&db->aDb[0].pSchema->tblHash); k; k=sqliteHashNext(k)){
    Table *pTab = sqliteHashData(k);
    if( IsView(pTab) ){
      pTab->tabFlags &= ~COLFLAG_NOINSERT;
      estimateTableWidth(pTab);
    }
    if( IsVirtual(pTab) ) disconnectTable(db, pTab);
  }
}

/*
** Makes the schema in memory the same as if it had just been read. Returns false if that isn't possible, and the schema
** has to be reloaded. The schema must have been settled or freshly read before the last statements, and no remaining
** table or index may have gained or lost statistics.
**
** isDisordered must be set if the statements may have dropped a table or a view, or have created sqlite_sequence or a
** virtual table.
*/
int rqlite_settle_schema(sqlite3 *db, int isDisordered){
  int isSettled;
  sqlite3_mutex_enter(db->mutex);
  sqlite3BtreeEnterAll(db);
  isSettled = areRowsAppended(db) && DbHasProperty(db, 0, DB_SchemaLoaded) && (!isDisordered || orderTables(db));
  if( isSettled ){
    HashElem *k;
    /* A DROP clears DB_UnresetViews, but does only part of what forgetColumns does. */
    if( isDisordered || DbHasProperty(db, 0, DB_UnresetViews) ) forgetColumns(db);
    for(k=sqliteHashFirst(&db->aDb[0].pSchema->idxHash); k; k=sqliteHashNext(k)){
      Index *pIdx = sqliteHashData(k);
      if( !pIdx->hasStat1 ) sqlite3DefaultRowEst(pIdx);
    }
  }
  sqlite3BtreeLeaveAll(db);
  sqlite3_mutex_leave(db->mutex);
  return isSettled;
}

/* Describes the schema in memory, for tests. The caller frees the text with sqlite3_free. */
char *rqlite_describe_schema(sqlite3 *db){
  Schema *pSchema = db->aDb[0].pSchema;
  sqlite3_str *pText = sqlite3_str_new(db);
  HashElem *k;
  for(k=sqliteHashFirst(&pSchema->tblHash); k; k=sqliteHashNext(k)){
    Table *pTab = sqliteHashData(k);
    Index *pIdx;
    Trigger *pTrigger;
    FKey *pKey;
    sqlite3_str_appendf(pText, "%s: page %u, %d columns, flags %x, 2^(%d/10) rows of 2^(%d/10) bytes\n", pTab->zName,
        pTab->tnum, pTab->nCol, pTab->tabFlags & ~TF_MaybeReanalyze, pTab->nRowLogEst, pTab->szTabRow);
    if( IsVirtual(pTab) && pTab->u.vtab.p ) sqlite3_str_appendf(pText, "  connected\n");
    for(pIdx=pTab->pIndex; pIdx; pIdx=pIdx->pNext){
      int i;
      sqlite3_str_appendf(pText, "  index %s: page %u, conflict %d, type %d, flags %d%d%d%d%d%d%d%d%d%d, columns %d %llx, size %d, "
          "samples %d of %llu, rows", pIdx->zName, pIdx->tnum, pIdx->onError, pIdx->idxType, pIdx->bUnordered, pIdx->uniqNotNull,
          pIdx->isResized, pIdx->isCovering, pIdx->noSkipScan, pIdx->hasStat1, pIdx->bNoQuery, pIdx->bAscKeyBug, pIdx->bHasVCol,
          pIdx->bHasExpr, pIdx->nColumn, pIdx->colNotIdxed, pIdx->szIdxRow, pIdx->nSample, pIdx->nRowEst0);
      for(i=0; i<=pIdx->nKeyCol; i++) sqlite3_str_appendf(pText, " %d", pIdx->aiRowLogEst[i]);
      sqlite3_str_appendf(pText, "\n");
    }
    for(pTrigger=pTab->pTrigger; pTrigger; pTrigger=pTrigger->pNext){
      sqlite3_str_appendf(pText, "  trigger %s\n", pTrigger->zName);
    }
    for(pKey=sqlite3FkReferences(pTab); pKey; pKey=pKey->pNextTo){
      sqlite3_str_appendf(pText, "  parent of %s\n", pKey->pFrom->zName);
    }
  }
  sqlite3_str_appendf(pText, "%s, format %d, version %d\n", pSchema->pSeqTab ? "sequence" : "no sequence",
      pSchema->file_format, pSchema->schema_cookie);
  return sqlite3_str_finish(pText);
}
