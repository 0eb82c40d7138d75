package sharepartition

import (
	"unique"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The last error of each unfinished record is saved with its verdict, for administrators and for the dead letter. An
// encoded State has each distinct text once, and shortens all texts if together they are too large. store_erasure.go
// removes the errors of finished records from the log.
//
// A State stores runs: ranges of records that have the same state, and so the same error.

func (o *deliveryStats) setLastError(offset int64, text string) {
	if o.lastErrors == nil {
		o.lastErrors = map[int64]unique.Handle[string]{}
	}
	o.lastErrors[offset] = unique.Make(share.Shortened(text, share.LastErrorBytesMax))
}

func (o *deliveryStats) lastError(offset int64) string {
	if text, ok := o.lastErrors[offset]; ok {
		return text.Value()
	}
	return ""
}

// inheritLastError restores an entry's saved error, which also serves a dead letter that is not written yet.
func (p *Partition) inheritLastError(e *entry, text string) {
	if text == "" {
		return
	}
	p.stats.setLastError(e.offset, text)
	if e.fate.GivesUp() { // the record awaits its dead letter
		p.reasons[e.offset] = text
	}
}
