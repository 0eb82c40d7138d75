package sharepartition

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// CoversMax bounds the covers of a Partition. The copies of a job without a cover are delivered.
const CoversMax = 100_000

// jobHash identifies the records with one key, subject and value. A tick's ID counts too, since it may be all that
// tells one schedule from another.
type jobHash [sha256.Size]byte

func hashJob(r *share.Record, headers share.QueueHeaders) (job jobHash) {
	var schedule []byte
	if headers.Tick || r.Headers.Last(share.HeaderPeriodicTick) != nil {
		schedule = headers.ID
	}

	h := sha256.New()
	var length [8]byte
	for _, field := range [...][]byte{r.Key, headers.Subject, r.Value, schedule} {
		binary.BigEndian.PutUint64(length[:], uint64(len(field)))
		_, _ = h.Write(length[:])
		_, _ = h.Write(field)
	}
	h.Sum(job[:0])
	return job
}

// placeOfKey is where the cover of an ordered key's last job is kept. Any delivery of that key ends it.
func placeOfKey(key uint64) (place jobHash) {
	binary.BigEndian.PutUint64(place[:], key)
	return place
}

// cover says that a job has succeeded, or has failed its last attempt, in a run that began when the log was readable
// below the offset end.
type cover struct {
	key uint64 // as in entry
	end int64
	job jobHash // tells whose cover is at the place of a key
}

// Covers has the runs whose copies a group may still have to skip (coalesce.go). The zero value is empty.
type Covers struct {
	byJob       map[jobHash]cover // or by placeOfKey
	peak        int               // the largest size of this map
	firstUnread int64             // of the Partition, at TakeCovers
}

// Len returns the number of covers.
func (c *Covers) Len() int { return len(c.byJob) }

// endForKey ends the cover at a key's place, which PruneCovers then drops.
func (c *Covers) endForKey(key uint64) {
	if _, found := c.byJob[placeOfKey(key)]; found {
		c.byJob[placeOfKey(key)] = cover{key: key}
	}
}

// add adds a cover if the bounds on memory allow it.
func (c *Covers) add(job jobHash, added cover, host CoalesceHost) {
	old, known := c.byJob[job]
	fits := known || (c.Len() < CoversMax && host.ReserveCover())
	if !fits {
		return
	}

	if c.byJob == nil {
		c.byJob = map[jobHash]cover{}
	}
	added.end = max(added.end, old.end)
	c.byJob[job] = added
	c.peak = max(c.peak, c.Len())
}

// PruneCovers drops the covers that can have no unfinished copy, and returns their number. It looks at every entry, so
// the caller calls it only now and then.
func (p *Partition) PruneCovers() (dropped int) {
	c := &p.coalescing.covers
	before := c.Len()
	if before == 0 {
		return 0
	}

	firstOfKey := make(map[uint64]int64, len(p.lastOfKey))
	for i := range p.entries {
		if e := &p.entries[i]; e.key != 0 && e.phase != blocked && e.phase != gone {
			firstOfKey[e.key] = e.offset
		}
	}
	maps.DeleteFunc(c.byJob, func(_ jobHash, old cover) bool {
		first, keyIsBusy := firstOfKey[old.key]
		if !keyIsBusy {
			first = p.firstUnread
		}
		return old.end <= first
	})

	if c.Len() <= c.peak/2 { // a map does not shrink by itself
		c.byJob = maps.Collect(maps.All(c.byJob))
		c.peak = c.Len()
	}
	return before - c.Len()
}

// TakeCovers removes the covers from a Partition that ends, and returns them.
func (p *Partition) TakeCovers() Covers {
	taken := p.coalescing.covers
	taken.firstUnread = p.firstUnread
	p.coalescing.covers = Covers{}
	return taken
}

// AdoptCovers gives a new Partition the covers of its predecessor in the same leader epoch. It returns false if the
// group's offsets were reset meanwhile, since the records are then meant to run again.
func (p *Partition) AdoptCovers(c Covers) bool {
	if c.firstUnread != p.firstUnread {
		return false
	}
	p.coalescing.covers = c
	return true
}
