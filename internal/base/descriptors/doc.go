// Package descriptors divides the process's file descriptors (RLIMIT_NOFILE) among all its servers and brokers.
//
//   - Connections of clients, on all listeners together, get half at most. See [Gate].
//   - A sixteenth more is kept for peers of the cluster that connect while clients are refused.
//   - The open files of logs get half at most, and with the connections three quarters. See [FilesMax].
//   - The rest is for the host program, for dialed connections and for files that are open briefly.
//
// If the process runs out nevertheless, the package frees descriptors. Package wal, which caches open files, registers
// a function that closes one, and package wal/vfs calls it when an open fails.
package descriptors

import "sync/atomic"

var cachedFileCloser atomic.Pointer[func() bool]

// GiveBack registers f, which closes a cached file and reports whether there was one. Any goroutine may call f while it
// opens a file.
func GiveBack(f func() bool) { cachedFileCloser.Store(&f) }

// Retry calls open, and repeats it while it fails for lack of a descriptor and a cached file can be closed.
func Retry(open func() error, isOutOfFiles func(error) bool) error {
	for {
		err := open()
		closeCached := cachedFileCloser.Load()
		if err == nil || !isOutOfFiles(err) {
			return err
		}
		if closeCached == nil || !(*closeCached)() {
			return err
		}
	}
}

// Burst returns how many goroutines of one group may work on files concurrently, each with a descriptor or two. A
// process has several such groups.
func Burst() int { return min(max(Limit()/64, 4), 256) }
