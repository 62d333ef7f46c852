//! The routes that tell when data changes: the stream of rows, live queries, and reads that caches may keep.
