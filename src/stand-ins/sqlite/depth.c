/*
** Limits SQLite's recursion by counting it.
**
** SQLite limits the depth of an expression, and how many triggers fire each other. It doesn't limit recursion that adds
** up over several definitions: views that use views, the subqueries in them, generated columns that use other generated
** columns, and virtual tables that read other virtual tables. Without a limit, the size of the thread's stack would
** decide whether a statement succeeds. How much stack a statement takes depends on the compiler and on what the
** connection has done before, but all nodes of a cluster must get the same result.
**
** This file therefore gives each kind of recursion a fixed cost, which is about the number of bytes of stack that it
** takes in an unoptimised build. A statement can't be prepared if its costs add up to more than DEPTH_MAX.
**
** Virtual tables prepare and run statements of their own inside a client's statement. Which statements they prepare
** depends on what the connection has done before: a table is connected when it is first used, and FTS5 caches what it
** has prepared. Two rules make the result independent of that history:
**
** - A statement that is prepared while another statement runs starts with a cost of zero. Instead, NESTED_MAX limits
**   how many virtual tables can read each other in a chain.
** - Using a virtual table costs as much as connecting it, even if it is connected already.
**
** A thread that runs SQL has more stack than all this takes together (`src/base/world/stack.rs`).
** `src/stand-ins/sqlite/changes.rs` lists where SQLite calls these functions.
*/

#define DEPTH_MAX (6 << 20)
#define NESTED_MAX 50

#define COST_EXPANDED 3072        /* a view or subquery while its tables are looked up */
#define COST_WALKED 64            /* a level of an expression in a view, meanwhile */
#define COST_CODED 1024           /* a view or subquery while its program is made */
#define COST_LEVEL 672            /* a level of an expression while its program is made */
#define COST_TRIGGER 3072         /* a trigger while its program is made */
#define COST_CONNECT (256 << 10)  /* a virtual table while it is connected, without the statements that it prepares */

/* The sum of the costs of everything that this thread is preparing inside the innermost running statement. */
static __thread int nDepth = 0;

/* The highest value of nDepth since the innermost virtual table began to connect. */
static __thread int nDeepest = 0;

/* How many statements run inside each other on this thread. */
static __thread int nRunning = 0;

static int heightOfList(const ExprList *pList){
  int i, nMax = 0;
  for(i=0; pList && i<pList->nExpr; i++){
    int n = heightOfTree(pList->a[i].pExpr);
    if( n>nMax ) nMax = n;
  }
  return nMax;
}

/* Returns the height of the highest expression in a SELECT. */
static int heightOfQuery(const Select *p){
  int nMax = 0;
  for(; p; p=p->pPrior){
    int i;
    int a[6];
    a[0] = heightOfList(p->pEList);
    a[1] = heightOfTree(p->pWhere);
    a[2] = heightOfList(p->pGroupBy);
    a[3] = heightOfTree(p->pHaving);
    a[4] = heightOfList(p->pOrderBy);
    a[5] = heightOfTree(p->pLimit);
    for(i=0; i<6; i++) if( a[i]>nMax ) nMax = a[i];
  }
  return nMax;
}

/*
** Returns the height of an expression. SQLite's own Expr.nHeight can't be used: it is the height of the expression as
** it was written, and isn't updated when SQLite replaces a view's column by the column's definition.
*/
static int heightOfTree(const Expr *p){
  int nMax = 0;
  int nAbove;
  for(nAbove=1; p; p=p->pLeft, nAbove++){
    int n = 0;
    if( !ExprHasProperty(p, EP_TokenOnly|EP_Leaf) ){
      if( p->pRight ) n = heightOfTree(p->pRight);
      else if( ExprUseXSelect(p) ) n = heightOfQuery(p->x.pSelect);
      else n = heightOfList(p->x.pList);
    }
    if( n+nAbove>nMax ) nMax = n+nAbove;
    if( ExprHasProperty(p, EP_TokenOnly|EP_Leaf) ) break;
  }
  return nMax;
}

/*
** Whether an expression of height nHeight would exceed SQLite's limit if the columns of pSub were replaced by their
** definitions. If so, SQLite runs the subquery as it is, instead of merging it with the query around it.
*/
static int isTooHigh(sqlite3 *db, int nHeight, const Select *pSub){
  return nHeight + heightOfQuery(pSub) > db->aLimit[SQLITE_LIMIT_EXPR_DEPTH];
}

#define VIEWS "VIEWs and/or subqueries"

/*
** Adds nCost to nDepth; the caller subtracts it later. Returns true, with an error in pParse, if the sum is too high.
*/
static int isTooDeep(Parse *pParse, int nCost, const char *zWhat){
  nDepth += nCost;
  if( nDepth>nDeepest ) nDeepest = nDepth;
  if( nDepth<=DEPTH_MAX ) return 0;
  if( pParse->nErr==0 ) sqlite3ErrorMsg(pParse, "%s nested too deep", zWhat);
  return 1;
}

/*
** Calls the original sqlite3Select, which generates the bytecode of a SELECT and calls this function for each subquery.
*/
SQLITE_PRIVATE int sqlite3Select(Parse *pParse, Select *p, SelectDest *pDest){
  int rc = isTooDeep(pParse, COST_CODED, VIEWS) || selectUncounted(pParse, p, pDest);
  nDepth -= COST_CODED;
  return rc;
}

/* Calls selectExpander, which looks up the tables of a SELECT, and walks into the views and subqueries among them. */
static int expandCounted(Walker *pWalker, Select *p){
  int rc = isTooDeep(pWalker->pParse, COST_EXPANDED, VIEWS) ? WRC_Abort : selectExpander(pWalker, p);
  nDepth -= COST_EXPANDED;
  return rc;
}

/* Walks into the definition of a view. Its expressions may contain subqueries that use other views. */
static void walkViewCounted(Walker *pWalker, Select *p){
  int nCost = COST_WALKED * sqlite3SelectExprHeight(p);
  if( !isTooDeep(pWalker->pParse, nCost, VIEWS) ) selectExpanderWalk(pWalker, p);
  nDepth -= nCost;
}

/*
** Finds the names of a view's columns. This happens only when the connection uses the view for the first time, so it must
** cost the same as walkViewCounted.
*/
static Table *nameColumnsCounted(Parse *pParse, Select *p){
  int nCost = COST_WALKED * sqlite3SelectExprHeight(p);
  Table *pTab = isTooDeep(pParse, nCost, VIEWS) ? 0 : sqlite3ResultSetOfSelect(pParse, p, SQLITE_AFF_NONE);
  nDepth -= nCost;
  return pTab;
}

/* Generates the bytecode that reads a generated column. The column may read other generated columns. */
static void codeGeneratedCounted(Parse *pParse, Table *pTab, Column *pCol, int regOut){
  int nCost = COST_LEVEL * (1 + sqlite3ColumnExpr(pTab, pCol)->nHeight);
  if( !isTooDeep(pParse, nCost, "generated columns") ) sqlite3ExprCodeGeneratedColumn(pParse, pTab, pCol, regOut);
  nDepth -= nCost;
}

/* Generates the bytecode of a trigger. Its statements may fire other triggers. */
static TriggerPrg *codeTriggerCounted(Parse *pParse, Trigger *pTrigger, Table *pTab, int orconf){
  int isRefused = isTooDeep(pParse, COST_TRIGGER, "triggers");
  TriggerPrg *pPrg = isRefused ? 0 : codeRowTrigger(pParse, pTrigger, pTab, orconf);
  nDepth -= COST_TRIGGER;
  return pPrg;
}

/*
** Connects a virtual table that a statement uses. While it connects, the table's module prepares statements, which may
** refer to other virtual tables, but can't read them. If the table is connected already, this only charges the cost
** that connecting it had.
*/
static int connectCounted(Parse *pParse, Table *pTab){
  const char *zWhat = "virtual tables";
  sqlite3 *db = pParse->db;
  VTable *pVTab = sqlite3GetVTable(db, pTab);
  int nDeepestBefore = nDeepest;
  int nRunningBefore = nRunning;
  int rc = SQLITE_ERROR;
  if( pVTab ){
    if( !isTooDeep(pParse, pVTab->nCost, zWhat) ) rc = SQLITE_OK;
    nDepth -= pVTab->nCost;
    return rc;
  }
  /* Like a view, the table caches its columns now. `src/stand-ins/sqlite/schema.c` removes them after the next schema change. */
  pTab->pSchema->schemaFlags |= DB_UnresetViews;
  nDeepest = nDepth;
  nRunning = NESTED_MAX;
  if( !isTooDeep(pParse, COST_CONNECT, zWhat) ) rc = sqlite3VtabCallConnect(pParse, pTab);
  nRunning = nRunningBefore;
  nDepth -= COST_CONNECT;
  if( rc==SQLITE_OK && nDeepest>DEPTH_MAX ){
    /* One of the module's statements was refused as too deep, but the module has ignored that error. */
    sqlite3VtabDisconnect(db, pTab);
    sqlite3ErrorMsg(pParse, "%s nested too deep", zWhat);
    rc = SQLITE_ERROR;
  }
  if( rc==SQLITE_OK ) sqlite3GetVTable(db, pTab)->nCost = nDeepest - nDepth;
  if( nDeepest<nDeepestBefore ) nDeepest = nDeepestBefore;
  return rc;
}

/* Runs a statement. Statements that are prepared while it runs start with a cost of zero. */
static int execCounted(Vdbe *p){
  int nDepthBefore = nDepth;
  int nDeepestBefore = nDeepest;
  int rc;
  nDepth = 0;
  nRunning++;
  rc = sqlite3VdbeExec(p);
  nRunning--;
  nDepth = nDepthBefore;
  nDeepest = nDeepestBefore;
  return rc;
}

/*
** Whether a running statement is nested so deep inside others that it must not read or write a virtual table.
** Statements on ordinary tables have no such limit. FTS5 skips some of those if it has cached their result, so a limit
** on them would depend on what the connection has done before.
*/
static int isNestedTooDeep(Vdbe *p){
  if( nRunning<=NESTED_MAX ) return 0;
  sqlite3VdbeError(p, "virtual tables nested too deep");
  return 1;
}
