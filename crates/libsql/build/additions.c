
/* This file is appended to libSQL's source. ../src/lib.rs describes its functions. */

int tidemark_libsql_is_patched(void){ return 1; }

u32 tidemark_page_count(sqlite3 *db){
  Btree *pMain = db->aDb[0].pBt;
  return pMain->inTrans==TRANS_NONE ? 0 : btreePagecount(pMain->pBt);
}

int tidemark_add_function(const char *zName, int nArg, int flags, void *pUserData,
    void (*xCall)(sqlite3_context*,int,sqlite3_value**), void (*xFinal)(sqlite3_context*)){
  FuncDef *pDef = calloc(1, sizeof(FuncDef));
  if( pDef==0 ) return SQLITE_NOMEM;
  *pDef = (FuncDef){ .nArg = nArg, .funcFlags = SQLITE_FUNC_BUILTIN | SQLITE_UTF8 | (flags & SQLITE_DETERMINISTIC),
    .pUserData = pUserData, .xSFunc = xCall, .xFinalize = xFinal, .zName = zName };
  sqlite3InsertBuiltinFuncs(pDef, 1);
  return SQLITE_OK;
}

int tidemark_spend(u32 nUnits){ return tidemarkSpend(nUnits); }

void *tidemark_progress_context(sqlite3_context *pCtx){ return sqlite3_context_db_handle(pCtx)->pProgressArg; }

int tidemark_hide_foreign_keys(sqlite3 *db, int hides){
  int wereOn = (db->flags & SQLITE_ForeignKeys)!=0;
  db->flags = hides ? db->flags & ~(u64)SQLITE_ForeignKeys : db->flags | SQLITE_ForeignKeys;
  return wereOn;
}

/* Returns the table of the main database that has this B-tree, or else this virtual table of any database. */
static Table *tidemarkFindTable(sqlite3 *db, Pgno root, VTable *pVtab){
  for(int iDb=0; iDb<(pVtab ? db->nDb : 1); iDb++){
    for(HashElem *p=sqliteHashFirst(&db->aDb[iDb].pSchema->tblHash); p; p=sqliteHashNext(p)){
      Table *pTab = sqliteHashData(p);
      if( pVtab ? IsVirtual(pTab) && sqlite3GetVTable(db, pTab)==pVtab : IsOrdinaryTable(pTab) && pTab->tnum==root ) return pTab;
      for(Index *pIdx=pTab->pIndex; pIdx && !pVtab; pIdx=pIdx->pNext){
        if( pIdx->tnum==root ) return pTab;
      }
    }
  }
  return 0;
}

/* Whether FTS5 does without the shadow table with this ending. SQLite still takes a table of that name for one. */
static int tidemarkOmitsShadow(Table *pOwner, const char *zTail){
  int isContent = sqlite3StrICmp(zTail, "_content")==0;
  if( !isContent && sqlite3StrICmp(zTail, "_docsize")!=0 ) return 0;
  for(int i=3; i<pOwner->u.vtab.nArg; i++){
    /* FTS5 knows an option by any start of its name. */
    const char *zArg = pOwner->u.vtab.azArg[i], *zValue = strchr(zArg, '=');
    int isNamed = zValue && sqlite3StrNICmp(zArg, isContent ? "content" : "columnsize", strcspn(zArg, " ="))==0;
    if( isNamed && (isContent || strchr(zValue, '0')) ) return 1;
  }
  return 0;
}

/* Returns the virtual table, or the table with a vector index, whose content a shadow table holds. Any other owns itself. */
static Table *tidemarkShadowOwner(sqlite3 *db, Table *pTab){
  const char *zTail = strrchr(pTab->zName, '_');
  if( zTail==0 ) return pTab;
  char *zHead = sqlite3DbStrNDup(db, pTab->zName, zTail - pTab->zName);
  if( zHead==0 ) return 0;
  Index *pIdx = sqlite3FindIndex(db, zHead, "main");
  Table *pOwner = sqlite3FindTable(db, zHead, "main");
  sqlite3DbFree(db, zHead);
  if( pIdx && IsVectorIndex(pIdx) && sqlite3StrICmp(zTail, "_shadow")==0 ) return pIdx->pTable;
  return pOwner && sqlite3IsShadowTableOf(db, pOwner, pTab->zName) && !tidemarkOmitsShadow(pOwner, zTail) ? pOwner : pTab;
}

/* Whether SQLite or libSQL may leave parts of deleted rows in the rows of this table. */
static int tidemarkKeepsTraces(Table *pTab, Table *pOwner){
  if( pTab==pOwner ) return sqlite3StrICmp(pTab->zName, "sqlite_stat4")==0;
  const char *zTail = strrchr(pTab->zName, '_');
  return !sqlite3StrICmp(zTail, "_data") || !sqlite3StrICmp(zTail, "_idx") || !sqlite3StrICmp(zTail, "_node") || !sqlite3StrICmp(zTail, "_shadow");
}

void tidemark_opened_tables(sqlite3_stmt *pStmt, void *pArg, void (*xTable)(void*, const char*, int, const void*)){
  enum { WRITES = 1, CLEARS = 2, VIRTUAL = 4, MODULE = 8, NESTED = 16, PROLOGUE = 32, TRACES = 64 };
  Vdbe *v = (Vdbe*)pStmt;
  for(SubProgram main={ .aOp = v->aOp, .nOp = v->nOp, .pNext = v->pProgram }, *pSub=&main; pSub; pSub=pSub->pNext){
    Trigger *pTrigger = pSub->token;
    for(int i=0; i<pSub->nOp; i++){
      Op *pOp = &pSub->aOp[i];
      int flags = pSub!=&main ? NESTED : i>=v->aOp[0].p2 ? PROLOGUE : 0;
      int root = pOp->p2, iDb = pOp->p3;
      VTable *pVtab = 0;
      switch( pOp->opcode ){
        case OP_OpenWrite: if( pOp->p5 & OPFLAG_P2ISREG ) continue; flags |= WRITES; break;
        case OP_OpenRead: case OP_ReopenIdx: break;
        case OP_Clear: root = pOp->p1; iDb = pOp->p2; flags |= WRITES | CLEARS; break;
        case OP_VUpdate: flags |= WRITES; pVtab = pOp->p4.pVtab; break;
        case OP_VOpen: pVtab = pOp->p4.pVtab; break;
        case OP_VCheck: pVtab = sqlite3GetVTable(v->db, pOp->p4.pTab); break;
        default: continue;
      }
      if( pVtab==0 && iDb!=0 ) continue;
      Table *pTab = tidemarkFindTable(v->db, root, pVtab);
      Table *pOwner = pTab && !pVtab ? tidemarkShadowOwner(v->db, pTab) : pTab;
      if( pOwner && tidemarkKeepsTraces(pTab, pOwner) && pOp[1].opcode!=OP_Count ) flags |= TRACES;
      pTab = pOwner;
      flags |= pTab ? (IsVirtual(pTab) ? VIRTUAL : 0) : pVtab ? MODULE : 0;
      xTable(pArg, pTab ? pTab->zName : pVtab ? pVtab->pMod->zName : "", flags, pTrigger && pTrigger->zName ? pTrigger : 0);
    }
  }
}
