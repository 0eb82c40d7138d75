// Package offsetlag has the one formula for a reader's lag, so that the client, the metrics, the command and the
// console agree.
package offsetlag

// Of returns how many offsets of a log, from start up to end, a reader has left. position may be negative, for a reader
// that has none, or lie outside the log. The result is never negative, even if the three were read at different times.
func Of(position, start, end int64) int64 { return max(end-max(position, start, 0), 0) }
