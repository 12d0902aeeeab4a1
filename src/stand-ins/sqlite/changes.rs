//! What this project changes in SQLite's source.

/// The patch that counts each call of a variant of `jsonbPayloadSize` as a unit of work.
macro_rules! count_calls {
    ($name:literal) => {
        (count_calls!($name, ""), count_calls!($name, "  work.n++;\n"))
    };
    ($name:literal, $first_statement:literal) => {
        concat!(
            $name,
            "(\n  const JsonParse *pParse,   /* JSON parsing context */\n",
            "  u32 i,                     /* Index of the node type-code */\n",
            "  u32 *pSz                   /* Write payload size here */\n){\n",
            $first_statement,
        )
    };
}

/// The patches. Each string on the left must occur exactly once in SQLite's source, and is replaced by the string on
/// the right.
const CHANGES: &[(&str, &str)] = &[
    // Limit recursion by counting it, and not only by the size of the thread's stack: see
    // `src/stand-ins/sqlite/depth.c`.
    ("SQLITE_PRIVATE int sqlite3Select(\n", "static int selectUncounted(\n"),
    ("  pWalker->xSelectCallback = selectExpander;", "  pWalker->xSelectCallback = expandCounted;"),
    (
        "          selectExpanderWalk(pWalker, pFrom->u4.pSubq->pSelect);",
        "          walkViewCounted(pWalker, pFrom->u4.pSubq->pSelect);",
    ),
    (
        "    db->xAuth = 0;\n    pSelTab = sqlite3ResultSetOfSelect(pParse, pSel, SQLITE_AFF_NONE);",
        "    db->xAuth = 0;\n    pSelTab = nameColumnsCounted(pParse, pSel);",
    ),
    (
        "        sqlite3ExprCodeGeneratedColumn(pParse, pTab, pCol, regOut);",
        "        codeGeneratedCounted(pParse, pTab, pCol, regOut);",
    ),
    ("rc = sqlite3VdbeExec(p);", "rc = execCounted(p);"),
    (
        "    pPrg = codeRowTrigger(pParse, pTrigger, pTab, orconf);",
        "    pPrg = codeTriggerCounted(pParse, pTrigger, pTab, orconf);",
    ),
    ("    rc = sqlite3VtabCallConnect(pParse, pTable);", "    rc = connectCounted(pParse, pTable);"),
    ("  VTable *pNext;            /* Next in linked list (see above) */", "  VTable *pNext;\n  int nCost;"),
    (
        "  rc = pModule->xOpen(pVtab, &pVCur);",
        "  rc = isNestedTooDeep(p) ? SQLITE_ERROR : pModule->xOpen(pVtab, &pVCur);",
    ),
    (
        "    rc = pModule->xUpdate(pVtab, nArg, apArg, &rowid);",
        "    rc = isNestedTooDeep(p) ? SQLITE_ERROR : pModule->xUpdate(pVtab, nArg, apArg, &rowid);",
    ),
    // A virtual table prepares statements of its own inside a client's statement, but only if it hasn't prepared them
    // before on this connection. These inner statements must not affect any limit. SQLite's limit on triggers that fire
    // each other therefore counts only the triggers of one statement, and not those of the statements around it.
    // Likewise, the progress handler, which counts the steps of a running statement, isn't called while an inner
    // statement is prepared.
    ("  for(nDepth=0; pTop->pOuterParse; pTop", "  for(nDepth=0; pTop->pToplevel; pTop"),
    ("    }else if( (++p->nProgressSteps)", "    }else if( db->nVdbeExec==0 && (++p->nProgressSteps)"),
    // Two optimisations, subquery flattening and `WHERE` push-down, replace the columns of a subquery by their
    // definitions. Skip them if an expression would become deeper than SQLite allows in a statement.
    (
        "  if( pSubSrc->nSrc==0 ) return 0;",
        "  if( isTooHigh(db, heightOfQuery(p), pSub) ) return 0;\n  if( pSubSrc->nSrc==0 ) return 0;",
    ),
    (
        "  if( sqlite3ExprIsSingleTableConstraint(pWhere, pSrcList, iSrc, 1) ){",
        "  if( !isTooHigh(pParse->db, heightOfTree(pWhere), pSubq)\n   \
         && sqlite3ExprIsSingleTableConstraint(pWhere, pSrcList, iSrc, 1) ){",
    ),
    // Remove SQLite's limit on nested views. SQLite applies it only while it determines the column names of a view, and
    // caches those names until the connection is closed or the schema changes. The limit thus depends on what the
    // connection has done before. The limit in `src/stand-ins/sqlite/depth.c` always applies.
    ("  pParse->nNestSel++;\n  if( checkSubqueryNestingDepth(pParse) ) return 0;\n", ""),
    ("  pParse->nNestSel--;\n  assert( pParse->nNestSel>=0 );\n  return pTab;", "  return pTab;"),
    // With the flag SQLITE_PREPARE_NO_VTAB, `integrity_check` and `quick_check` skip the checks of virtual tables. FTS4
    // reports its index as malformed if a row isn't in the index, although that is allowed.
    (
        "        if( !IsVirtual(pTab) ) continue;",
        "        if( !IsVirtual(pTab) || (pParse->prepFlags & SQLITE_PREPARE_NO_VTAB) ) continue;",
    ),
    // From the fifth column with the same name on, SQLite adds a random number to the name. If the column belongs to a
    // view, the number would also depend on when the connection first used the view. Use a computed number instead.
    ("        sqlite3_randomness(sizeof(cnt), &cnt);", "        cnt = (cnt + 2654435770u*i)*1103515245u + 12344u;"),
    // FTS5 keeps two numbers for as long as its connection lasts, and both can affect the data: how many rows without
    // words it has indexed, and the id of its last cursor. Reset the first at each flush, and derive the second from
    // the cursors that are open.
    (
        "      p->flushRc = p->rc;\n    }\n  }\n",
        "      p->flushRc = p->rc;\n    }\n  }else{\n    p->nPendingRow = 0;\n  }\n",
    ),
    ("pCsr->iCsrId = ++pGlobal->iNextId;", "pCsr->iCsrId = pCsr->pNext ? pCsr->pNext->iCsrId + 1 : 1;"),
    // To get a rowid, FTS5 inserts a placeholder row with a cached statement. Clear all bindings, because the third one
    // would otherwise keep its value from the statement's last use.
    (
        "      sqlite3_bind_null(pReplace, 1);\n      sqlite3_bind_null(pReplace, 2);\n",
        "      sqlite3_clear_bindings(pReplace);\n",
    ),
    // The journal of a temporary database must not draw a random number. `ALTER TABLE` writes to that database only if
    // the connection hasn't used it before, so only some nodes would draw the number, and their later random rowids
    // would differ. A counter is enough, since the number only has to differ from that of the previous journal.
    (
        "    sqlite3_randomness(sizeof(pPager->cksumInit), &pPager->cksumInit);",
        "    if( pPager->tempFile ) pPager->cksumInit++; else sqlite3_randomness(4, &pPager->cksumInit);",
    ),
    // A connection that reads a snapshot has no WAL of its own. `PRAGMA journal_mode` reports the mode of the real
    // database instead.
    ("sqlite3JournalModename(eNew);", "sqlite3JournalModename(shownJournalMode(pPager, eNew));"),
    // A free page may have to be saved in the journal before it is reused: see `restoresFreePages` in
    // `src/stand-ins/sqlite/switches.c`.
    (
        "noContent = !btreeGetHasContent(pBt, *pPgno)? PAGER",
        "noContent = !btreeGetHasContent(pBt, *pPgno) && !restoresFreePages(pBt) ? PAGER",
    ),
    // Under secure_delete, a page is filled with zeros when it is reused, and not when it is freed: see
    // `src/stand-ins/sqlite/switches.c`.
    (
        "  if( pBt->btsFlags & BTS_SECURE_DELETE ){\n    /* If the secure_delete",
        "  if( clearsFreedPages(pBt) ){\n    /* If the secure_delete",
    ),
    ("            rc = sqlite3PagerWrite((*ppPage)->pDbPage);", "            rc = reuseFreePage(pBt, *ppPage);"),
    // The pager counts changes of pages. The count shows whether a failed statement had already written something.
    (
        "  u32 aStat[4];               /* Total cache",
        "  u32 nPageChange;\n  u32 aStat[4];               /* Total cache",
    ),
    (
        "  if( (pPg->flags & PGHDR_WRITEABLE)!=0 && pPager->dbSize>=pPg->pgno ){",
        "  pPager->nPageChange++;\n  if( (pPg->flags & PGHDR_WRITEABLE)!=0 && pPager->dbSize>=pPg->pgno ){",
    ),
    // Statistics alone shouldn't force a new plan for each new value of a parameter: see `samplesParameters` in
    // `src/stand-ins/sqlite/switches.c`.
    (
        "  }else if( pExpr->op==TK_VARIABLE && (db->flags & SQLITE_EnableQPSG)==0 ){",
        "  }else if( pExpr->op==TK_VARIABLE && samplesParameters(db) ){",
    ),
    // A replay that watches the changes of rows must take the same steps as the node, which had no preupdate hook.
    ("   && db->xPreUpdateCallback==0\n", "   && mayClearTable(db)\n"),
    // It also has to see renames, and the writes to virtual tables: see `src/stand-ins/sqlite/watch.c`.
    (
        "    if( !pParse->nested ){\n      sqlite3VdbeAppendP4(v, pTab, P4_TABLE);\n    }\n#else\n    if( hasFK>1",
        "    if( !pParse->nested || isWatched(db) ){\n      sqlite3VdbeAppendP4(v, pTab, P4_TABLE);\n    }\n#else\n    if( hasFK>1",
    ),
    (
        "    if( rc==SQLITE_OK && pOp->p1 ){\n      assert( nArg>1",
        "    if( rc==SQLITE_OK ) reportVirtualWrite(p, pOp, rowid);\n    if( rc==SQLITE_OK && pOp->p1 ){\n      assert( nArg>1",
    ),
    // SQLite skips the triggers of a read-only database. But readers compile writes to describe them, and an undo
    // compiles them to prove that they still work, so all connections need the same schema.
    ("sqlite3BtreeIsReadonly(db->aDb[iDb].pBt)?\"WHERE type<>'trigger'\":\"\");", "\"\");"),
    // Always write the header of a WAL frame before its page, because the VFS learns from the header which page follows
    // (`src/db/semantics/growth.rs`). SQLite's own order helps it to find the end of the WAL after a crash. A node doesn't depend on
    // that: it records how many frames are durable, and applies the rest again from its log.
    ("  if( iOffset<p->iSyncPoint\n   && iOffset+WAL_FRAME_HDRSIZE+p->szPage>=p->iSyncPoint\n  ){", "  if( 1 ){"),
    // The server's own `quick_check` of a file, which it prepares with `NO_VTAB`, must not compare primary keys. It runs
    // with placeholders for collations. The scans in `src/stand-ins/sqlite/scans.c` check the order instead.
    (
        "        if( HasRowid(pTab) ){\n          pPk = 0;",
        "        if( HasRowid(pTab) || (isQuick && (pParse->prepFlags & SQLITE_PREPARE_NO_VTAB)) ){\n          pPk = 0;",
    ),
    // The server may choose the rowid of a new row: see `src/stand-ins/sqlite/rowids.c`.
    (
        "#ifndef SQLITE_OMIT_AUTOINCREMENT\n    if( pOp->p3 ){\n      /* Assert that P3",
        "    if( (rc = chooseRowid(p, pOp, pC, &v))!=SQLITE_NOTFOUND ){\n      if( rc ) goto abort_due_to_error;\n      \
         pOut->u.i = v;\n      break;\n    }\n    rc = SQLITE_OK;\n\
         #ifndef SQLITE_OMIT_AUTOINCREMENT\n    if( pOp->p3 ){\n      /* Assert that P3",
    ),
    // In a table that has the largest rowid, the server may also supply the random candidates.
    ("sqlite3_randomness(sizeof(v), &v);", "if( !rqlite_draw_rowid(&v) ) sqlite3_randomness(sizeof(v), &v);"),
    // The VFS may ask that journals in memory move to temporary files when they grow: see `journalMemory` in
    // `src/stand-ins/sqlite/pages.c`.
    (
        "        sqlite3MemJournalOpen(pPager->jfd);",
        "        rc = sqlite3JournalOpen(pVfs, 0, pPager->jfd, RQLITE_OPEN_JOURNAL, journalMemory(pPager));",
    ),
    ("      nStmtSpill = -1;", "      nStmtSpill = journalMemory(pPager);"),
    // Such a journal is written to its file in the chunks in which it was allocated. Limit their size, because the VFS
    // for Unix can't write 128 KiB at once.
    ("    p->nChunkSize = nSpill;", "    p->nChunkSize = MIN(nSpill, 64*1024);"),
    // A connection may ask that DROP TABLE leaves the rows of other tables alone, although foreign keys are enforced.
    ("      sqlite3FkDropTable(pParse, pName, pTab);", "      deleteRowsBeforeDrop(pParse, pName, pTab);"),
    // On such a connection, renaming a table under `legacy_alter_table` also leaves the foreign keys of other tables
    // unchanged.
    (
        "(isLegacy==0 || (db->flags & SQLITE_ForeignKeys))",
        "(isLegacy==0 || ((db->flags & SQLITE_ForeignKeys) && !sparesChildren(db)))",
    ),
    // The added functions can be hidden: see `src/stand-ins/sqlite/added.c`.
    (
        "aFunc, zName);\n  while( p ){\n    int score = ",
        "aFunc, zName);\n  while( p ){\n    int score = !createFlag && isHiddenFunction(db, p) ? 0 : ",
    ),
    (
        "(h, zName);\n    while( p ){\n      int score = ",
        "(h, zName);\n    while( p ){\n      int score = isHiddenFunction(db, p) ? 0 : ",
    ),
    (
        "      if( pMod && sqlite3VtabEponymousTableInit(",
        "      pMod = withAddedModules(db, zName, pMod);\n      if( pMod && sqlite3VtabEponymousTableInit(",
    ),
    // The quicksort of `median()` takes quadratic time for some inputs, within one step, where nothing can interrupt it.
    ("  double rPivot; /* The pivot value */", "  double rPivot;\n  rqlite_sort(a, n);\n  return;"),
    // `PRAGMA table_list` also knows the shadow tables that a module doesn't declare.
    ("        }else if( pTab->tabFlags & TF_Shadow ){", "        }else if( isShadow(db, pTab) ){"),
    // If a statement names something unknown, SQLite looks whether another connection has changed the schema. If it
    // can't read the file then, it reports "no such table", although the table may exist. Report the failed read instead.
    (
        "      if( rc!=SQLITE_OK ) return;",
        "      if( rc!=SQLITE_OK ){\n        sqlite3ErrorMsg(pParse, \"%s\", sqlite3ErrStr(rc));\n        \
         pParse->rc = rc;\n        return;\n      }",
    ),
    // A page that has held a part of the freelist is cleared too when it is reused, and a client's `secure_delete` has a
    // switch of its own: see `src/stand-ins/sqlite/switches.c`.
    (
        "end_allocate_page:\n",
        "end_allocate_page:\n  if( rc==SQLITE_OK && pTrunkTaken ) clearReusedTrunk(pBt, pTrunkTaken);\n",
    ),
    ("  MemPage *pPrevTrunk = 0;\n", "  MemPage *pPrevTrunk = 0;\n  MemPage *pTrunkTaken = 0;\n"),
    (
        "        *ppPage = pTrunk;\n        pTrunk = 0;\n",
        "        *ppPage = pTrunkTaken = pTrunk;\n        pTrunk = 0;\n",
    ),
    (
        "        *ppPage = pTrunk;\n        searchList = 0;\n",
        "        *ppPage = pTrunkTaken = pTrunk;\n        searchList = 0;\n",
    ),
    (
        "    if( pId2->n==0 && b>=0 ){\n      int ii;\n",
        "    if( runErasurePragma(db, &b) ){\n      returnSingleInt(v, b);\n      break;\n    }\n    \
         if( pId2->n==0 && b>=0 ){\n      int ii;\n",
    ),
    // The work that a function does within one step is charged like steps: see `src/stand-ins/sqlite/work.c`.
    (
        "  (*pCtx->pFunc->xSFunc)(pCtx, pCtx->argc, pCtx->argv);/* IMP: R-24505-23230 */",
        "  if( callCharged(p, pCtx) ){\n    rc = SQLITE_INTERRUPT;\n    goto abort_due_to_error;\n  }",
    ),
    ("  u32 aCounter[9];        /*", "  u32 nWork;\n  u32 aCounter[9];        /*"),
    ("  p->nChange = 0;\n  p->cacheCtr = 1;\n", "  p->nChange = 0;\n  p->cacheCtr = 1;\n  p->nWork = 0;\n"),
    // A function reads the size of each element that it passes, with one of these three.
    count_calls!("jsonbPayloadSize"),
    count_calls!("jsonbPayloadSizeInline"),
    count_calls!("jsonbPayloadSizeSemiInline"),
    (
        "    memmove(&pParse->aBlob[iDel+nIns],\n",
        "    work.n += (pParse->nBlob - (iDel+nDel))/64;\n    memmove(&pParse->aBlob[iDel+nIns],\n",
    ),
    (
        "  while( iPCursor<iPEnd ){  /* Algorithm line 07 */\n",
        "  while( iPCursor<iPEnd ){\n    if( spendWork(1) ) return JSON_MERGE_BADPATCH;\n",
    ),
    (
        "  if( zPath[0]==0 ){\n    if( pParse->eEdit && ",
        "  if( spendWork(1) ) return JSON_LOOKUP_ERROR;\n  if( zPath[0]==0 ){\n    if( pParse->eEdit && ",
    ),
    (
        "  while( (c = Utf8Read(zPattern))!=0 ){\n",
        "  while( (c = Utf8Read(zPattern))!=0 ){\n    if( spendWork(1) ) return SQLITE_NOWILDCARDMATCH;\n",
    ),
    (
        "        if( !strContainsChar(zPass, nPass, ch) ) goto",
        "        if( spendWork(nPass/4) || !strContainsChar(zPass, nPass, ch) ) goto",
    ),
    (
        "      for(pSeg=pActive; pSeg; pSeg=pSeg->pNext){\n        if( pPrev ){\n",
        "      for(pSeg=pActive; pSeg; pSeg=pSeg->pNext){\n        if( spendWork(2) ) goto geopolyOverlapDone;\n        \
         if( pPrev ){\n",
    ),
    // A column of text refuses a BLOB that a client has spelled as a text: see `src/stand-ins/sqlite/spelled.c`.
    (
        "    applyAffinity(pIn1, zAffinity[0], encoding);\n",
        "    if( zAffinity[0]==SQLITE_AFF_TEXT && (pIn1->flags & MEM_Blob) && (rc = checkBlob(p, pOp, pIn1))!=0 ){\n      \
         goto abort_due_to_error;\n    }\n    applyAffinity(pIn1, zAffinity[0], encoding);\n",
    ),
    (
        "      applyAffinity(pRec, zAffinity[0], encoding);\n",
        "      if( zAffinity[0]==SQLITE_AFF_TEXT && (pRec->flags & MEM_Blob) && (rc = checkBlob(p, pOp, pRec))!=0 ){\n        \
         goto abort_due_to_error;\n      }\n      applyAffinity(pRec, zAffinity[0], encoding);\n",
    ),
    ("    if( p->usesStmtJournal\n", "    if( (p->usesStmtJournal || hasSpelledBlob(p))\n"),
    // The server's hook for the local time fails only for this reason.
    (
        "\"local time unavailable\"",
        "\"local time unavailable: a write knows it only for the months since the last change of the clocks, \" \
         \"and until the next; use an offset such as '+01:00'\"",
    ),
];

/// Returns SQLite's source with all changes.
pub fn apply(mut source: String) -> String {
    for (before, after) in CHANGES {
        let count = source.matches(before).count();
        assert!(count == 1, "this SQLite has {count} times what sqlite/changes.rs replaces, instead of once: {before}");
        source = source.replace(before, after);
    }
    source
}
