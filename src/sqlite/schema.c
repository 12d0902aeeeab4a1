/*
** Keeps the schema in memory as if it had just been read.
**
** SQLite reads the schema once, and then changes its copy with each CREATE and DROP. The two are almost the same, but not
** quite. What differs decides about query plans and about the order in which ANALYZE, REINDEX and some pragmas go through
** the tables. So a node that has just started would compute something else than one that hasn't, and their data would
** differ. To read everything again after each change is safe, but takes long if there are thousands of tables.
**
** The functions here make up for the differences instead. These are:
**
** - The order of the tables. It follows from the order in which they were added to the hash table, and from how large that
**   was meanwhile. So the hash table is made again, in the order in which a start reads the tables.
** - Indexes without statistics get their estimates when they are created. A start does it at the end, when it knows the
**   final columns of the key and the size of the table.
** - Views remember the names of their columns, and whether some of them are generated. A start knows none of this.
**
** This is enough for ordinary tables, indexes, views and triggers. `src/storage/db/schema.rs` decides when it is used.
**
** Everything else is the same: in both cases, SQLite parses the text in sqlite_schema, and the newest index, trigger or
** foreign key comes first.
*/

/*
** Makes the hash table of the tables again. Returns false, and changes nothing, if there are virtual tables, or if the
** tables in memory aren't those in the file.
*/
static int orderTables(sqlite3 *db){
  Hash *pTables = &db->aDb[0].pSchema->tblHash;
  Hash ordered;
  sqlite3_stmt *pStmt = 0;
  Table *pTab = sqlite3HashFind(pTables, LEGACY_SCHEMA_TABLE);
  int isSame;

  sqlite3HashInit(&ordered);
  isSame = sqlite3_prepare_v2(db,
      "SELECT name, rowid FROM main.sqlite_schema WHERE type IN ('table', 'view') ORDER BY rowid", -1, &pStmt, 0)==SQLITE_OK;
  while( isSame && pTab ){
    /* Returns something if there is no memory. */
    isSame = !IsVirtual(pTab) && sqlite3HashInsert(&ordered, pTab->zName, pTab)==0;
    pTab = 0;
    if( isSame && sqlite3_step(pStmt)==SQLITE_ROW ){
      const char *zName = (const char*)sqlite3_column_text(pStmt, 0);
      pTab = zName ? sqlite3HashFind(pTables, zName) : 0;
      /* After the largest number, SQLite gives random ones, and the newest entry isn't the last any more. */
      isSame = pTab!=0 && sqlite3_column_int64(pStmt, 1)<LARGEST_INT64;
    }
  }
  isSame = sqlite3_finalize(pStmt)==SQLITE_OK && isSame && ordered.count==pTables->count;
  if( isSame ){
    Hash before = *pTables;
    *pTables = ordered;
    ordered = before;
  }
  sqlite3HashClear(&ordered);
  return isSame;
}

/*
** Whether each row of the statistics belongs to a table or an index. A row without one would belong to the next table or
** index with that name, as soon as the schema is read again.
*/
static int areStatisticsUsed(sqlite3 *db){
  static const char *const azTable[] = {"sqlite_stat1", "sqlite_stat4"};
  int i, isUsed = 1;
  for(i=0; i<2 && isUsed; i++){
    sqlite3_stmt *pStmt = 0;
    char *zSql;
    if( sqlite3FindTable(db, azTable[i], "main")==0 ) continue;
    zSql = sqlite3_mprintf("SELECT tbl, idx FROM main.%s", azTable[i]);
    isUsed = zSql && sqlite3_prepare_v2(db, zSql, -1, &pStmt, 0)==SQLITE_OK;
    while( isUsed && sqlite3_step(pStmt)==SQLITE_ROW ){
      const char *zTable = (const char*)sqlite3_column_text(pStmt, 0);
      const char *zIndex = (const char*)sqlite3_column_text(pStmt, 1);
      isUsed = zTable && sqlite3FindTable(db, zTable, "main")
            && (zIndex==0 || sqlite3_stricmp(zTable, zIndex)==0 || sqlite3FindIndex(db, zIndex, "main"));
    }
    isUsed = sqlite3_finalize(pStmt)==SQLITE_OK && isUsed;
    sqlite3_free(zSql);
  }
  return isUsed;
}

/*
** Makes the schema in memory the same as if it had just been read. It must have been so before the last statements, which
** have only created or dropped what the text above names, and have changed no statistics. Returns false if the schema has
** to be read.
**
** If wasRead is set, it was just read. The result then says whether this function may be used after the next changes.
*/
int rqlite_settle_schema(sqlite3 *db, int wasRead){
  int isSettled;
  sqlite3_mutex_enter(db->mutex);
  sqlite3BtreeEnterAll(db);
  isSettled = DbHasProperty(db, 0, DB_SchemaLoaded) && orderTables(db) && (!wasRead || areStatisticsUsed(db));
  if( isSettled ){
    HashElem *k;
    sqliteViewResetAll(db, 0);
    for(k=sqliteHashFirst(&db->aDb[0].pSchema->tblHash); k; k=sqliteHashNext(k)){
      Table *pTab = sqliteHashData(k);
      if( IsView(pTab) ) pTab->tabFlags &= ~COLFLAG_NOINSERT;
    }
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
