/*
** Decides which tables belong to a virtual table, which keeps its data in them. SQLite calls them shadow tables, and
** asks the module for their names. Some modules don't name all of them, so the list below completes their answers.
**
** The list can't be replaced by an experiment that creates the virtual table in an empty database. A module may keep
** data in a file of its own, which that experiment would overwrite.
*/

/* The modules of which all tables are known: SQLite's own, and those of `packaging/extensions.sh`. */
static const struct KnownModule {
  const char *zName;
  const char *zUndeclared;  /* A GLOB pattern for the suffixes that the module doesn't declare, or 0 */
} aKnownModule[] = {
  {"approximate_match", 0}, {"dbstat", 0}, {"fts3", 0}, {"fts3tokenize", 0}, {"fts4", 0}, {"fts4aux", 0}, {"fts5", 0},
  {"fts5vocab", 0}, {"fuzzer", 0}, {"geopoly", 0}, {"rtree", 0}, {"rtree_i32", 0},
  {"spellfix1", "vocab"},
  {"vec0", "vector_chunks[0-9][0-9]"},
};

/* Returns the entry for the module of a virtual table. A module that isn't loaded declares nothing, so it is unknown. */
static const struct KnownModule *knownModuleOf(sqlite3 *db, Table *pVirtual){
  const char *zName = pVirtual->u.vtab.azArg[0];
  int i;
  if( sqlite3HashFind(&db->aModule, zName)==0 ) return 0;
  for(i=0; i<ArraySize(aKnownModule); i++){
    if( sqlite3StrICmp(aKnownModule[i].zName, zName)==0 ) return &aKnownModule[i];
  }
  return 0;
}

/*
** Finds the virtual table that keeps its data in pTab. The name of such a table is that of its owner, an underscore and
** a suffix. *pIsCertain is cleared if only the name says so, because the module is unknown.
*/
static int findOwner(sqlite3 *db, Table *pTab, Table **ppOwner, int *pIsCertain){
  char *zPrefix, *zEnd;
  *ppOwner = 0;
  *pIsCertain = 0;
  if( !IsOrdinaryTable(pTab) || strchr(pTab->zName, '_')==0 ) return SQLITE_OK;
  zPrefix = sqlite3DbStrDup(db, pTab->zName);
  if( zPrefix==0 ) return SQLITE_NOMEM;
  while( !*pIsCertain && (zEnd = strrchr(zPrefix, '_'))!=0 ){
    const char *zSuffix = pTab->zName + (zEnd - zPrefix) + 1;
    const struct KnownModule *pKnown;
    Table *pVirtual;
    *zEnd = 0;
    pVirtual = sqlite3HashFind(&pTab->pSchema->tblHash, zPrefix);
    if( pVirtual==0 || !IsVirtual(pVirtual) ) continue;
    pKnown = knownModuleOf(db, pVirtual);
    *pIsCertain = sqlite3IsShadowTableOf(db, pVirtual, pTab->zName)
               || (pKnown && pKnown->zUndeclared && sqlite3_strglob(pKnown->zUndeclared, zSuffix)==0);
    if( *pIsCertain || (pKnown==0 && *ppOwner==0) ) *ppOwner = pVirtual;
  }
  sqlite3DbFree(db, zPrefix);
  return SQLITE_OK;
}

/* For PRAGMA table_list and for change data capture. Without memory, the running statement fails. */
static int isShadow(sqlite3 *db, Table *pTab){
  Table *pOwner;
  int isCertain;
  if( switchesOf(db) & RQLITE_ONLY_DECLARED_SHADOWS ) return (pTab->tabFlags & TF_Shadow)!=0;
  findOwner(db, pTab, &pOwner, &isCertain);
  return isCertain;
}

/* Does the same as findOwner() with names. The schema has been read. */
int rqlite_find_owner(sqlite3 *db, const char *zSchema, const char *zTable, const char **pzOwner, int *pIsCertain){
  Table *pTab = sqlite3FindTable(db, zTable, zSchema);
  Table *pOwner = 0;
  int rc = pTab ? findOwner(db, pTab, &pOwner, pIsCertain) : SQLITE_OK;
  *pzOwner = pOwner ? pOwner->zName : 0;
  return sqlite3ApiExit(db, rc);
}

/*
** For a preupdate hook: whether the change is one to the data of a virtual table. That includes a write to a part of a
** blob, which only an extension can make, and which SQLite reports as a DELETE.
*/
static int isChangeOfModule(sqlite3 *db){
  int isBlobWrite = sqlite3_preupdate_blobwrite(db)>=0 && !(switchesOf(db) & RQLITE_ONLY_DECLARED_SHADOWS);
  return isBlobWrite || isShadow(db, db->pPreUpdate->pTab);
}
