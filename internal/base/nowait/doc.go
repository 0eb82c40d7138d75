// Package nowait writes to connections, and reads them, without waiting.
//
// Who has produced bytes for a connection can then send them itself, where else
// it would have to wake a goroutine for it, since a write may wait for a reader
// that does not read. What the connection does not take at once is left to such
// a goroutine after all. Likewise who has nothing to read need not be a goroutine
// that waits.
package nowait
