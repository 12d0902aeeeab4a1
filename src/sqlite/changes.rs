//! What this project changes in SQLite's source.

/// Each text on the left becomes the one on the right.
const CHANGES: &[(&str, &str)] = &[
    // Recursion is counted, and not only limited by the thread's stack: see `depth.c`.
    ("SQLITE_PRIVATE int sqlite3Select(\n", "static int selectUncounted(\n"),
    ("  w.xSelectCallback = selectExpander;", "  w.xSelectCallback = expandCounted;"),
    (
        "          sqlite3WalkSelect(pWalker, pFrom->u4.pSubq->pSelect);",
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
    // Virtual tables prepare statements inside others, but only if they haven't done so before. So SQLite's limit on
    // triggers that fire each other counts those of one statement, without the triggers around it. For the same reason,
    // the progress handler, which counts the steps of a running statement, isn't called for what is prepared meanwhile.
    ("  for(nDepth=0; pTop->pOuterParse; pTop", "  for(nDepth=0; pTop->pToplevel; pTop"),
    ("    }else if( (++p->nProgressSteps)", "    }else if( db->nVdbeExec==0 && (++p->nProgressSteps)"),
    // Two optimisations replace the columns of a subquery by their definitions. They leave a subquery alone if an
    // expression would get higher than SQLite allows in a statement.
    (
        "  if( pSubSrc->nSrc==0 ) return 0;",
        "  if( isTooHigh(db, heightOfQuery(p), pSub) ) return 0;\n  if( pSubSrc->nSrc==0 ) return 0;",
    ),
    (
        "  if( sqlite3ExprIsSingleTableConstraint(pWhere, pSrcList, iSrc, 1) ){",
        "  if( !isTooHigh(pParse->db, heightOfTree(pWhere), pSubq)\n   \
         && sqlite3ExprIsSingleTableConstraint(pWhere, pSrcList, iSrc, 1) ){",
    ),
    // SQLite limits how many views use each other, but only while it finds the names of their columns. It does so once,
    // and remembers them until the connection is closed or the schema changes. The limit in `depth.c` always holds.
    ("  pParse->nNestSel++;\n  if( checkSubqueryNestingDepth(pParse) ) return 0;\n", ""),
    ("  pParse->nNestSel--;\n  assert( pParse->nNestSel>=0 );\n  return pTab;", "  return pTab;"),
    // With the flag SQLITE_PREPARE_NO_VTAB, `integrity_check` and `quick_check` only check what the file contains. FTS4 calls
    // its index malformed if a row isn't in it, which is allowed.
    (
        "        if( !IsVirtual(pTab) ) continue;",
        "        if( !IsVirtual(pTab) || (pParse->prepFlags & SQLITE_PREPARE_NO_VTAB) ) continue;",
    ),
    // From the fifth column with the same name on, SQLite adds a random number to the name. If the column belongs to a
    // view, the number would also depend on when the connection has first used the view. So it isn't random.
    ("        sqlite3_randomness(sizeof(cnt), &cnt);", "        cnt = (cnt + 2654435770u*i)*1103515245u + 12344u;"),
    // FTS5 remembers two numbers for as long as its connection lasts, and both can get into the data: how many rows without words it has
    // indexed, and the id of its last cursor.
    (
        "      p->flushRc = p->rc;\n    }\n  }\n",
        "      p->flushRc = p->rc;\n    }\n  }else{\n    p->nPendingRow = 0;\n  }\n",
    ),
    ("pCsr->iCsrId = ++pGlobal->iNextId;", "pCsr->iCsrId = pCsr->pNext ? pCsr->pNext->iCsrId + 1 : 1;"),
    // To get a rowid, it inserts a placeholder, whose third value would be left from the statement's last use.
    (
        "      sqlite3_bind_null(pReplace, 1);\n      sqlite3_bind_null(pReplace, 2);\n",
        "      sqlite3_clear_bindings(pReplace);\n",
    ),
    // The journal of a temporary database draws no random number. `ALTER TABLE` writes to that database only if the connection hasn't
    // used it before, and the draw would shift the rowids that follow. The number only has to differ from that of the last journal.
    (
        "    sqlite3_randomness(sizeof(pPager->cksumInit), &pPager->cksumInit);",
        "    if( pPager->tempFile ) pPager->cksumInit++; else sqlite3_randomness(4, &pPager->cksumInit);",
    ),
    // A connection that reads a snapshot has no WAL of its own. `PRAGMA journal_mode` names the mode of the database behind it.
    ("sqlite3JournalModename(eNew);", "sqlite3JournalModename(shownJournalMode(pPager, eNew));"),
    // A free page that is used again may have to be saved first: see `restoresFreePages` in `switches.c`.
    (
        "noContent = !btreeGetHasContent(pBt, *pPgno)? PAGER",
        "noContent = !btreeGetHasContent(pBt, *pPgno) && !restoresFreePages(pBt) ? PAGER",
    ),
    // Under secure_delete, a page is filled with zeros when it is used again, and not when it is freed: see `switches.c`.
    (
        "  if( pBt->btsFlags & BTS_SECURE_DELETE ){\n    /* If the secure_delete",
        "  if( clearsFreedPages(pBt) ){\n    /* If the secure_delete",
    ),
    ("            rc = sqlite3PagerWrite((*ppPage)->pDbPage);", "            rc = reuseFreePage(pBt, *ppPage);"),
    // The pager counts changes of pages. That shows whether a statement that has failed had begun to write.
    (
        "  u32 aStat[4];               /* Total cache",
        "  u32 nPageChange;\n  u32 aStat[4];               /* Total cache",
    ),
    (
        "  if( (pPg->flags & PGHDR_WRITEABLE)!=0 && pPager->dbSize>=pPg->pgno ){",
        "  pPager->nPageChange++;\n  if( (pPg->flags & PGHDR_WRITEABLE)!=0 && pPager->dbSize>=pPg->pgno ){",
    ),
    // A new value of a parameter doesn't need a new plan just because there are statistics: see `samplesParameters` in `switches.c`.
    (
        "  }else if( pExpr->op==TK_VARIABLE && (db->flags & SQLITE_EnableQPSG)==0 ){",
        "  }else if( pExpr->op==TK_VARIABLE && samplesParameters(db) ){",
    ),
    // A statement remembers on which parameters its plans have depended, and for which of them it only matters whether they are 0 or 1.
    // SQLite puts a parameter into the second group if any plan did, and may then keep a plan that was made for another value.
    (
        "  pB->expmask |= pA->expmask;\n  pB->smimask |= pA->smimask;",
        "  pB->smimask = (pA->smimask | pB->smimask) & ~(pA->expmask ^ pA->smimask) & ~(pB->expmask ^ pB->smimask);\n  \
         pB->expmask |= pA->expmask;",
    ),
    // The server may choose the rowid of a new row: see `rowids.c`.
    (
        "#ifndef SQLITE_OMIT_AUTOINCREMENT\n    if( pOp->p3 ){\n      /* Assert that P3",
        "    if( (rc = chooseRowid(p, pOp, pC, &v))!=SQLITE_NOTFOUND ){\n      if( rc ) goto abort_due_to_error;\n      \
         pOut->u.i = v;\n      break;\n    }\n    rc = SQLITE_OK;\n\
         #ifndef SQLITE_OMIT_AUTOINCREMENT\n    if( pOp->p3 ){\n      /* Assert that P3",
    ),
    // The VFS may ask that journals in memory move to temporary files when they grow: see `journalMemory` in `pages.c`.
    (
        "        sqlite3MemJournalOpen(pPager->jfd);",
        "        rc = sqlite3JournalOpen(pVfs, 0, pPager->jfd, RQLITE_OPEN_JOURNAL, journalMemory(pPager));",
    ),
    ("      nStmtSpill = -1;", "      nStmtSpill = journalMemory(pPager);"),
    // Such a journal is moved in the pieces in which it was allocated, and the VFS for Unix can't write 128 KiB at once.
    ("    p->nChunkSize = nSpill;", "    p->nChunkSize = MIN(nSpill, 64*1024);"),
    // A connection may ask that DROP TABLE leaves the rows of other tables alone, although foreign keys are enforced.
    ("      sqlite3FkDropTable(pParse, pName, pTab);", "      deleteRowsBeforeDrop(pParse, pName, pTab);"),
    // A table that is renamed under `legacy_alter_table` then doesn't take the references of other tables along either.
    (
        "(isLegacy==0 || (db->flags & SQLITE_ForeignKeys))",
        "(isLegacy==0 || ((db->flags & SQLITE_ForeignKeys) && !sparesChildren(db)))",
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
