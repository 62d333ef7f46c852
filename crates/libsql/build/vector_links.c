
/* This file is appended to libSQL's source. ../src/lib.rs describes tidemark_add_live_links. */

/* Sets *pIsLive to whether a link's copy of a vector is the one that its target has now. pScratch has the type of the copy. */
static int tidemarkCheckLink(DiskAnnIndex *pGraph, BlobSpot *pTarget, u64 iTarget, u8 *aCopy, Vector *pScratch, int *pIsLive){
  Vector present;
  int rc = blobSpotReload(pGraph, pTarget, iTarget, pTarget->nBufferSize);
  *pIsLive = 0;
  if( rc ) return rc==DISKANN_ROW_NOT_FOUND ? SQLITE_OK : rc;
  nodeBinVector(pGraph, pTarget, &present);
  if( pGraph->nEdgeVectorType!=pGraph->nNodeVectorType ){
    /* A conversion leaves the padding as it is. */
    memcpy(pScratch->data, aCopy, pGraph->nEdgeVectorSize);
    vectorConvert(&present, pScratch);
    present = *pScratch;
  }
  *pIsLive = memcmp(present.data, aCopy, pGraph->nEdgeVectorSize)==0;
  return SQLITE_OK;
}

/* Blanks the links of a node that are not live, also those in the places that it no longer uses. */
static int tidemarkPruneLinks(DiskAnnIndex *pGraph, BlobSpot *pNode){
  const int nHead = nodeOverhead(pGraph->nFormatVersion, pGraph->nNodeVectorSize);
  const int nLink = edgeMetadataSize(pGraph->nFormatVersion);
  BlobSpot target = { .pBuffer = sqlite3_malloc(nHead), .nBufferSize = nHead, .isAborted = 1 };
  Vector *pScratch = vectorAlloc(pGraph->nEdgeVectorType, pGraph->nVectorDims);
  int rc = target.pBuffer && pScratch ? SQLITE_OK : SQLITE_NOMEM;
  for(int i=nodeEdgesMaxCount(pGraph)-1; i>=0 && rc==SQLITE_OK; i--){
    u8 *aCopy = pNode->pBuffer + nHead + i*pGraph->nEdgeVectorSize;
    u8 *aLink = pNode->pBuffer + nodeEdgesMetadataOffset(pGraph) + i*nLink;
    int isUsed = i<nodeBinEdges(pGraph, pNode), isLive = 0;
    u64 iTarget = readLE64(aLink + 8);
    if( isUsed || iTarget ) rc = tidemarkCheckLink(pGraph, &target, iTarget, aCopy, pScratch, &isLive);
    if( isLive ) continue;
    memset(aCopy, 0, pGraph->nEdgeVectorSize);
    memset(aLink, 0, nLink);
    if( isUsed ) nodeBinDeleteEdge(pGraph, pNode, i);
  }
  sqlite3_blob_close(target.pBlob);
  sqlite3_free(target.pBuffer);
  if( pScratch ) vectorFree(pScratch);
  return rc;
}

static void tidemarkLiveLinks(sqlite3_context *pCtx, int argc, sqlite3_value **argv){
  sqlite3 *db = sqlite3_context_db_handle(pCtx);
  const int nBytes = sqlite3_value_bytes(argv[1]);
  BlobSpot node = { .pBuffer = sqlite3_malloc(nBytes), .nBufferSize = nBytes };
  VectorIdxCursor *pIndex;
  int nReads, nWrites;
  int rc = node.pBuffer ? vectorIndexCursorInit(db, "main", (const char*)sqlite3_value_text(argv[0]), &pIndex) : SQLITE_NOMEM;
  if( rc==SQLITE_OK ){
    memcpy(node.pBuffer, sqlite3_value_blob(argv[1]), nBytes);
    rc = nBytes==pIndex->pIndex->nBlockSize ? tidemarkPruneLinks(pIndex->pIndex, &node) : SQLITE_ERROR;
    vectorIndexCursorClose(db, pIndex, &nReads, &nWrites);
  }
  if( rc==SQLITE_OK ) sqlite3_result_blob(pCtx, node.pBuffer, nBytes, SQLITE_TRANSIENT);
  else sqlite3_result_error_code(pCtx, rc);
  sqlite3_free(node.pBuffer);
}

void tidemark_add_live_links(void){
  static FuncDef def = INTERNAL_FUNCTION(tidemark_live_links, 2, tidemarkLiveLinks);
  sqlite3InsertBuiltinFuncs(&def, 1);
}
