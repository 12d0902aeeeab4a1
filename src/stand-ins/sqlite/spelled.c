/*
** In rqlite's JSON, the string x'00ff' stands for a BLOB. The server can't know whether the client means that, or passes
** on what somebody has typed. Such a *spelled* BLOB is therefore refused if it is about to be stored in a column of text.
** It is recognised by its bytes, so it may get there by any way, such as a subquery or a trigger. Its beginning
** counts too, because applications shorten what is typed.
*/

/* SQLite sets this flag only on the copies of parameters, and clears all flags of a parameter when it is bound again. */
#define MEM_Spelled MEM_FromBind

/* Marks the BLOB that has just been bound to parameter i, counted from 1. */
void rqlite_mark_spelled(sqlite3_stmt *pStmt, int i){
  ((Vdbe*)pStmt)->aVar[i-1].flags |= MEM_Spelled;
}

/* Whether checkBlob() may fail the statement, which then needs a journal to take back its earlier rows. */
static int hasSpelledBlob(const Vdbe *p){
  int i;
  for(i=0; i<p->nVar; i++){
    if( p->aVar[i].flags & MEM_Spelled ) return 1;
  }
  return 0;
}

static int isSpelledBlob(const Vdbe *p, const Mem *pBlob){
  int i;
  if( (pBlob->flags & MEM_Zero) && pBlob->u.nZero>0 ) return 0;
  for(i=0; i<p->nVar; i++){
    const Mem *pVar = &p->aVar[i];
    if( !(pVar->flags & MEM_Spelled) || pVar->n<pBlob->n ) continue;
    if( pBlob->n==0 ? pVar->n==0 : memcmp(pVar->z, pBlob->z, pBlob->n)==0 ) return 1;
  }
  return 0;
}

/* Whether an OP_Affinity or OP_MakeRecord prepares a row of a table, and not the key of a search. */
static int preparesRow(const Vdbe *p, const Op *pOp){
  const Op *pNext;
  if( pOp->opcode==OP_Affinity ) return pOp->p5;
  for(pNext=pOp+1; pNext<p->aOp+p->nOp; pNext++){
    if( pNext->p2==pOp->p3 && pNext->opcode==OP_IdxInsert ) return 0;
    if( pNext->p2==pOp->p3 && pNext->opcode==OP_Insert ) return pNext->p4type==P4_TABLE;
  }
  return 0;
}

/* Called when pOp applies the affinity of text to a BLOB. Returns an error if that must not be stored. */
static int checkBlob(Vdbe *p, const Op *pOp, const Mem *pBlob){
  if( !isSpelledBlob(p, pBlob) || !preparesRow(p, pOp) ) return SQLITE_OK;
  sqlite3VdbeError(p, "a string of the form x'...' stands for a BLOB, and can't be stored in a column of text. "
                      "To store a BLOB there, send an array of its bytes; to store this text, send it through Hrana");
  return SQLITE_CONSTRAINT_DATATYPE;
}
