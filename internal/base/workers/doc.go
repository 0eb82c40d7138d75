// Package workers runs functions for many who seldom have something to do, on few
// goroutines.
//
// A goroutine of its own for each of a thousand connections costs more than what
// one message asks of it: it has to be scheduled, and its stack is in no cache. A
// pool's goroutines are warm. They are as good as ones of one's own in this: who
// says that it may block (Worker.MayBlock) keeps nobody else waiting.
package workers
