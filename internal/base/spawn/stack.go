package spawn

// GrowStack gives a new goroutine a stack of 16 KiB in one step, for work that is known to need it. The runtime would
// double the stack several times, deep in that work, and adjust every frame each time. The collector still shrinks the
// stack of a goroutine that is idle.
func GrowStack() {
	const touch = false
	largeFrame(touch)
}

// largeFrame makes the runtime find space for its frame at the call. The frame is cleared only if touch is set.
//
//go:noinline
func largeFrame(touch bool) {
	if touch {
		var frame [8 << 10]byte
		keep(frame[:])
	}
}

// keep prevents the compiler from removing its argument.
//
//go:noinline
func keep([]byte) {}
