package queuehost

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A round reads the log in the order of its offsets, and sends what it has taken in parts of bufferedBytesMax. The
// outbox sorts each part. A moved message may lie behind one that was sent later, so a part goes on while that can be
// the case. It then keeps only the messages' offsets, and their batches are read again.

// partMessagesMax and partBytesMax bound such a part. The outbox must be able to keep all its batches in doubt.
const partMessagesMax, partBytesMax = 64_000, 1 << 30

// roundPart holds the messages that a round has taken, and not yet sent.
type roundPart struct {
	out         []delay.Leaving
	buffered    int // the bytes of the pages that the messages from out[shrunk] on may refer to
	shrunk      int // so many of the first messages are without their content
	shrunkBytes int
}

// deliverDue reads the spans of the log that have due messages, and sends those messages.
func (m *mover) deliverDue() error {
	var part roundPart
	var pg *page
	for from, ok := m.Schedule.NextReadOffset(); ok; from, ok = m.Schedule.NextReadOffset() {
		if !pg.includes(from) {
			if err := m.freePages(&part); err != nil {
				return err
			}
			var code kerr.Code
			pg, code = readPage(m.log, m.epoch, from, smallPageBytes, readUncommitted)
			if pg == nil {
				return fmt.Errorf("offset %d cannot be read: %v", from, code)
			}
			part.buffered += pg.bytes
		}
		part.out = m.Schedule.Read(part.out, &pg.Page)
	}
	return m.sendPart(&part)
}

// freePages sends or shrinks a part whose pages have reached bufferedBytesMax.
func (m *mover) freePages(part *roundPart) error {
	if part.buffered < bufferedBytesMax {
		return nil
	}
	mayGrow := len(part.out) < partMessagesMax && part.shrunkBytes < partBytesMax
	if !mayGrow || !m.Schedule.MayBeOvertaken(part.out) {
		return m.sendPart(part)
	}

	unshrunk := m.decideTicks(m.s.cfg.Cluster.Image(), part.out[part.shrunk:]) // only its content shows a schedule
	part.out = part.out[:part.shrunk+len(unshrunk)]
	for ; part.shrunk < len(part.out); part.shrunk++ {
		part.shrunkBytes += len(part.out[part.shrunk].Raw)
		part.out[part.shrunk].Shrink()
	}
	part.buffered = 0
	return nil
}

// sendPart sends a part, and empties it.
func (m *mover) sendPart(part *roundPart) error {
	out, isWhole := part.out, part.shrunk == 0
	*part = roundPart{}
	if isWhole {
		return m.send(out)
	}
	m.addToOutbox(out)
	return m.flush(nil) // rereads the records
}
