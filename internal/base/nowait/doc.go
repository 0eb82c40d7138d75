// Package nowait writes to and reads from connections without blocking.
//
// A write can block on a slow reader, so a goroutine that produces output normally wakes a writer goroutine. With a
// non-blocking write it sends the bytes itself, and wakes the writer only for what the connection did not take.
// Likewise, an idle connection that is read by callbacks needs no blocked goroutine.
package nowait
