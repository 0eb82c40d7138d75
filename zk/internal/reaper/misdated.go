package reaper

import (
	"cmp"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A TTL counts from a znode's mtime, which comes from the leader's wall clock. If that clock was behind and is then
// corrected, the znode looks older than it is, and would be deleted too early.
//
// Every later leader can detect this from the tree alone. Timestamps ("dates") should rise with zxids, so a write is
// misdated if a write with a lower zxid has a later date. A misdated znode ages from the next write whose date is in
// order again. If there is no such write, Reaper.findOverdue times the znode by the leader's uptime.

const (
	// disorderMax is by how many milliseconds the dates of leaders with sound clocks may be out of order.
	disorderMax = 5000
	// sampleMax bounds the ordinary znodes whose dates are compared, since the server's loop waits for that.
	sampleMax = 5000
)

// misdated maps the zxid of each misdated write to the latest date at which it can have happened. That is
// math.MaxInt64 if no write in order has followed.
type misdated map[int64]int64

// findMisdated sorts the writes, and returns those whose dates are out of order. now is the present date.
func findMisdated(writes []tree.DatedWrite, now int64) misdated {
	slices.SortFunc(writes, func(a, b tree.DatedWrite) int { return cmp.Compare(a.Zxid, b.Zxid) })

	found := misdated{}
	latest := int64(0)      // the highest date among the writes in order
	anyAhead := false       // an earlier write is dated in the future
	var uncorrected []int64 // the misdated zxids since the last write in order
	for _, w := range writes {
		// A clock that was ahead may have dated this write, and then no later date would ever be in order.
		if w.Date > now+disorderMax {
			anyAhead = true
			continue
		}

		// Or the skipped dates were right, and the clock is still behind. latest then lacks them, so judge this date by
		// whether it looks like that of a clock that was reset.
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
