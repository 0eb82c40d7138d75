package reaper

import (
	"cmp"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A znode that was written under a slow clock seems old after the correction. The tree itself shows that to every later
// leader: the znode's mtime lies before the date of a write with a lower zxid. Such a znode ages from the next write
// whose date is in order again. It also goes once a leader has seen it unchanged for its whole time to live.

const (
	// disorderMax is by how many milliseconds the dates of leaders with sound clocks may be out of order.
	disorderMax = 5000
	// sampleMax bounds the ordinary znodes whose dates are compared, since the server's loop waits for that.
	sampleMax = 5000
)

// misdated maps the zxids whose dates are out of order to a date by which they had been written, or to math.MaxInt64.
type misdated map[int64]int64

// findMisdated sorts the writes, and returns those whose dates are out of order. now is the present date.
func findMisdated(writes []tree.DatedWrite, now int64) misdated {
	slices.SortFunc(writes, func(a, b tree.DatedWrite) int { return cmp.Compare(a.Zxid, b.Zxid) })

	found := misdated{}
	latest := int64(0)
	anyAhead := false
	var uncorrected []int64
	for _, w := range writes {
		// A clock that was ahead may have dated this write, and then no later date would ever be in order.
		if w.Date > now+disorderMax {
			anyAhead = true
			continue
		}

		partlyCorrected := anyAhead && slowclock.LooksReset(w.Date, now)
		if w.Date < latest-disorderMax || partlyCorrected {
			found[w.Zxid] = math.MaxInt64
			uncorrected = append(uncorrected, w.Zxid)
			continue
		}

		latest = max(latest, w.Date)
		for _, zxid := range uncorrected {
			found[zxid] = latest
		}
		uncorrected = uncorrected[:0]
	}
	return found
}

// spares reports whether a znode that is old by its mtime may still be within its time to live.
func (m misdated) spares(n tree.ExpiringNode, date int64) bool {
	writtenBy, ok := m[n.Mzxid]
	return ok && date-n.Span <= writtenBy
}
