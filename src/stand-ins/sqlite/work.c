/*
** Charges the work that a function does within one step of the virtual machine. Some functions take the product of the
** sizes of their arguments, such as json_patch() and LIKE, and a search in a large JSON document can be repeated for each
** row. Their inner loops count units of work, and the progress handler is called for these as it is for steps. Every
** function is also charged for the size of its long texts and of its result.
**
** The count begins anew with each run of a statement, so it is the same on every node.
*/

/* Calls the progress handler for the work so far. Returns whether the statement has to end. */
static int chargeWork(void){
  sqlite3 *db = work.db;
  /* The statements that connect a virtual table run only on a node that hasn't used the table before. */
  if( db==0 || db->xProgress==0 || db->pVtabCtx || db->init.busy || (switchesOf(db) & RQLITE_WORKS_FOR_FREE) ){
    work.n = 0;
  }
  while( work.n>=WORK_PER_CALL && !work.isOver ){
    work.isOver = db->xProgress(db->pProgressArg);
    if( !work.isOver ) work.n -= WORK_PER_CALL;
  }
  return work.isOver;
}

/* The work that a call has done for the size of its values. A BLOB among the arguments may not have been read. */
static unsigned long long workForSizes(const sqlite3_context *pCtx){
  unsigned long long n = (pCtx->pOut->flags & (MEM_Str|MEM_Blob)) ? pCtx->pOut->n/128*16 : 0;
  int i;
  for(i=0; i<pCtx->argc; i++){
    if( pCtx->argv[i]->flags & MEM_Str ) n += pCtx->argv[i]->n/128;
  }
  return n;
}

/* Calls a function of the statement p. Returns whether the statement has to end. The function's result is void then. */
static int callCharged(Vdbe *p, sqlite3_context *pCtx){
  struct Work outer = work;
  int isOver;
  work.db = p->db;
  work.n = p->nWork;
  work.isOver = 0;
  (*pCtx->pFunc->xSFunc)(pCtx, pCtx->argc, pCtx->argv);
  isOver = spendWork(workForSizes(pCtx));
  if( isOver ) pCtx->isError = 0;
  p->nWork = isOver ? 0 : (u32)work.n;
  work = outer;
  return isOver;
}
