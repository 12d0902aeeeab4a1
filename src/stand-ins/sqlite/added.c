/*
** The added functions are those that libSQL has, and rqlite and the older rules don't: median() and the percentiles,
** generate_series(), and those of `src/db/semantics/added_functions.rs`. They give way to an extension that defines the
** same name, and a switch hides them.
*/

/* A bit of FuncDef.funcFlags that SQLite doesn't use. */
#define RQLITE_FUNC_ADDED 0x40000000

/*
** The added functions are also hidden while the schema is read. It may come from an application that has another function
** with such a name, and SQLite accepts an unknown function there, but not a known one with the wrong arguments.
*/
static int isHiddenFunction(sqlite3 *db, FuncDef *p){
  int isAdded = (p->funcFlags & RQLITE_FUNC_ADDED) || p->xSFunc==percentStep;
  return isAdded && (db->init.busy || (switchesOf(db) & RQLITE_LACKS_ADDED_FUNCTIONS));
}

/* Returns the module of the table-valued function zName. pFound is the one that the connection has, if any. */
static Module *withAddedModules(sqlite3 *db, const char *zName, Module *pFound){
  if( sqlite3StrICmp(zName, "generate_series")!=0 || (pFound && pFound->pModule!=&seriesModule) ) return pFound;
  if( switchesOf(db) & RQLITE_LACKS_ADDED_FUNCTIONS ) return 0;
  return pFound ? pFound : sqlite3VtabCreateModule(db, "generate_series", &seriesModule, 0, 0);
}

/* Marks a function that was just created as an added one. */
void rqlite_mark_as_added(sqlite3 *db, const char *zName, int nArg){
  FuncDef *p = sqlite3FindFunction(db, zName, nArg, SQLITE_UTF8, 0);
  if( p ) p->funcFlags |= RQLITE_FUNC_ADDED;
}

int rqlite_has_function(sqlite3 *db, const char *zName, int nArg){
  return sqlite3FindFunction(db, zName, nArg, SQLITE_UTF8, 0)!=0;
}
