package exchange

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// letterWriter puts letters (dead letters, and delayed messages that are due) into one queue, in order and one batch at
// a time. All queues share the gateway's producer, whose buffer an unresponsive queue must not fill. So when a batch
// has no response for stallTime, the writer is stalled: it fails all letters until the batch ends, and the letterRouter
// tries them again later.
//
// A put is one letter with the callback, done, that takes its outcome. The backend's mutex, q.b.mu, guards the writer,
// and is held during each call of done.
type letterWriter struct {
	waiting []put
	running bool // a goroutine is writing the batches
	stalled bool // the batch under way is older than stallTime
}

const (
	// stallTime outlasts the usual change of a leader, because the letters of a stalled batch may arrive twice.
	stallTime = 5 * time.Second
	// letterWriterBatchBytes is the size at which a batch takes no further letter.
	letterWriterBatchBytes = 256 << 10
	// hostBatchesBytes bounds the batches under way in one virtual host, well within the producer's buffer.
	hostBatchesBytes = 12 << 20
)

var errStalled = errors.New("the queue does not respond")

// offerLetterLocked queues a letter in the letter writer without blocking. The put fails if the queue takes nothing for
// stallTime.
func (q *queue) offerLetterLocked(p put) {
	w := &q.letterWriter
	if w.stalled {
		p.done(errStalled)
		return
	}

	w.waiting = append(w.waiting, p)
	if !w.running {
		w.running = true
		q.b.goLocked(func() {
			for batch := q.nextLetters(); len(batch) > 0; batch = q.nextLetters() {
				q.putLetters(batch)
			}
		})
	}
}

// nextLetters takes the next batch, and ends a stall. If no letters wait, the writer's goroutine must end.
func (q *queue) nextLetters() []put {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	w := &q.letterWriter
	if len(w.waiting) == 0 {
		*w = letterWriter{}
		return nil
	}

	n := 0
	for size := 0; n < len(w.waiting) && size < letterWriterBatchBytes; n++ {
		size += w.waiting[n].size
	}
	batch := w.waiting[:n]
	w.waiting = w.waiting[n:]
	w.stalled = false
	return batch
}

// putLetters writes a batch, and reports each letter's outcome once: the queue's response, or errStalled after
// stallTime. It returns only when the queue has responded to all letters that were sent, however late.
func (q *queue) putLetters(batch []put) {
	b := q.b
	reported := make([]bool, len(batch))
	reportLocked := func(i int, err error) {
		if !reported[i] {
			reported[i] = true
			batch[i].done(err)
		}
	}

	stall := time.AfterFunc(stallTime, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if !slices.Contains(reported, false) {
			return // the last response came just in time
		}
		for i := range batch {
			reportLocked(i, errStalled)
		}
		for _, p := range q.letterWriter.waiting {
			p.done(errStalled)
		}
		q.letterWriter.waiting = nil
		q.letterWriter.stalled = true
	})
	defer stall.Stop()

	bytes := 0
	for _, p := range batch {
		bytes += p.size
	}
	if !q.beginBatch(bytes) {
		return // the timer has failed the letters, or the backend has ended
	}
	defer q.endBatch(bytes)

	responses, allResponded := context.WithCancel(b.ctx)
	defer allResponded()
	left := len(batch)
	for i, p := range batch {
		respondedLocked := func(err error) {
			reportLocked(i, err)
			left--
			if left == 0 {
				allResponded()
			}
		}
		q.put(b.ctx, put{user: p.user, encodedMessage: p.encodedMessage, done: respondedLocked})
	}
	<-responses.Done() // or the backend has ended
}

// beginBatch waits until the queue's virtual host has space for a batch. It returns false if the batch stalls first.
func (q *queue) beginBatch(bytes int) bool {
	b := q.b
	for attempts := 1; ; attempts++ {
		b.mu.Lock()
		stalled := q.letterWriter.stalled
		fits := !stalled && b.letters.batchBytes[q.def.VirtualHost] < hostBatchesBytes
		if fits {
			b.letters.batchBytes[q.def.VirtualHost] += bytes
		}
		b.mu.Unlock()

		if fits || stalled || retry.Sleep(b.ctx, pollBackoff.Delay(attempts)) != nil {
			return fits
		}
	}
}

func (q *queue) endBatch(bytes int) {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	q.b.letters.batchBytes[q.def.VirtualHost] -= bytes
}
