// Package memnet is a network inside one process: named hosts, listeners, stream connections, and the faults of a real
// network.
//
// A connection is a pair of bounded ring buffers, one for each direction. A write copies into the ring and wakes the
// reader. It blocks while the ring is full, so a slow reader exerts back-pressure. The only goroutines are a pool that
// runs the callbacks of nowait.Reader. Everything blocks on condition variables, so connections work inside
// testing/synctest. Errors are those of package net: net.ErrClosed, os.ErrDeadlineExceeded, io.EOF,
// syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE.
//
// A partition acts as it does on TCP: bytes stop arriving, dials hang, and each end notices only by its own timeout.
// When it ends, all goes on at once, unless BackOff was called. After Reset both ends notice at once, as when a process
// dies and its kernel resets the connections.
//
// For mqtest and zktest a network can also open TCP ports (Expose), slow down an idle cluster's timers
// (EnableIdleMode), keep sessions alive on a starved machine (Grace), and hand values to the servers on it (Attach).
//
// # Locks
//
// Network.mu guards hosts, listeners, links and the set of connections. Each half of a connection has its own mutex.
// The lock order is Network.mu, then a half's mutex, then the pool's.
package memnet
