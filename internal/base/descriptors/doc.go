// Package descriptors lets those who keep files open only to be quick give one back
// when the process has no descriptor left for another: package wal does, and whatever
// package wal/vfs opens profits.
package descriptors

import "sync/atomic"

var giver atomic.Pointer[func() bool]

// GiveBack names the function that closes a file, and reports whether there was one to
// close. It is called by any goroutine, while that opens something.
func GiveBack(f func() bool) { giver.Store(&f) }

// Retry calls open, and again as long as it fails for want of a descriptor and somebody
// gives one back.
func Retry(open func() error, short func(error) bool) error {
	for {
		err := open()
		if give := giver.Load(); err == nil || !short(err) || give == nil || !(*give)() {
			return err
		}
	}
}

// Burst is how many goroutines of one group may work on files side by side, each with a descriptor or two. A process has several such groups.
func Burst() int { return min(max(Limit()/64, 4), 256) }
