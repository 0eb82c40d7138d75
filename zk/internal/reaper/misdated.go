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
// order again. If there is no such write, scanner.findOverdue times the znode by the leader's uptime.
//
// For example:
//
//	zxid  date
//	1     12:00  in order
//	2     09:01  misdated: it happened between 12:00 and 12:05, so its znode ages from 12:05
//	3     12:05  in order

const (
	// disorderMax is by how many milliseconds the dates of leaders with sound clocks may be out of order.
	disorderMax = 5000
	// sampleMax bounds the ordinary znodes whose dates are compared, since the server's loop may wait for that.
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
		// A date in the future may come from a clock that was ahead. It must not raise latest, or all correct dates
		// after it would count as misdated.
		if w.Date > now+disorderMax {
			anyAhead = true
			continue
		}

		// The future dates may also be right, and the present clock behind: it was reset to 1970, say, and then only
		// partly corrected. A write of 1970 would pass as in order, since latest omits the future dates before it. So
		// after such a date, a write also counts as misdated if it is old enough to suggest a reset.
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

// spares reports whether a znode that has expired by its mtime must be kept at the given date: its last write is
// misdated, and its TTL (Span) has not passed since the latest date at which that write can have happened.
func (m misdated) spares(n tree.ExpiringNode, date int64) bool {
	writtenBy, ok := m[n.Mzxid]
	return ok && date-n.Span <= writtenBy
}
