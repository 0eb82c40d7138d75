// Package uncached reads files past the system's page cache. Such a read shows what the disk holds, and neither fills
// the cache nor takes pages out of it. It works on Linux; elsewhere, and on file systems without direct I/O, reads go
// through the cache.
package uncached
