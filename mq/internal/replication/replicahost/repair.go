package replicahost

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

const (
	// repairPause is the pause between two rounds of tendRepairs while a copy is under way, and repairIdlePause while
	// all replicas wait for something else.
	repairPause     = 50 * time.Millisecond
	repairIdlePause = 500 * time.Millisecond
	// repairRetry is the pause after a step of a repair has failed.
	repairRetry = 10 * time.Second
	// stallMax is how long a repair may make no progress before the partition's next one gets the turn.
	stallMax = 30 * time.Second
	// repairStepBytes is how much of one replica a round reads, so that large ones do not hold up the others.
	repairStepBytes = 16 << 20
	// setAsideMax is how many replicas run sets aside before it applies the next image.
	setAsideMax = 64
	// repairSpareBytes is the free space that a new copy leaves to others.
	repairSpareBytes = 1 << 20
)

// newCopy is a replica that is copied anew, and has not been verified yet. Its damaged files are set aside.
type newCopy struct {
	topic string
	key   logdir.Key
	dir   *logdir.Dir
	// acknowledged is the high watermark that the damaged replica had.
	acknowledged int64
	bytes        int64 // of the damaged files, which is about what the copy will take
	patches      patches

	// Owned by tendRepairs.
	notBefore time.Time // of the next step
	stall     stall
	// readBack is the offset below which the copy is verified, and math.MaxInt64 once it has passed caughtUp: where the
	// log ended when it had caught up.
	readBack, caughtUp int64
	remnant            remnant
}

// stall measures for how long a repair has stood still.
type stall struct {
	at    int64
	since time.Time
}

// lasts notes how far a repair has come, and reports once in stallMax that it has not moved.
func (s *stall) lasts(at int64) bool {
	stuck := at == s.at && !s.since.IsZero()
	if stuck && time.Since(s.since) < stallMax {
		return false
	}
	s.at, s.since = at, time.Now()
	return stuck
}

// tendRepairs moves the repairs on, until the host ends. It sleeps while there are none. What opens or closes a replica
// it leaves to run.
func (h *Host) tendRepairs() {
	var failures failures
	var reading []*newCopy // whose remnants may be open
	defer func() { h.closeRemnants(reading, nil) }()
	for woken(h, h.repairs.wake) {
		for pause := time.Duration(0); pause >= 0 && h.ctx.Err() == nil; {
			damaged, copying := h.repairs.all()
			h.closeRemnants(reading, copying)
			reading = copying
			began, busy := time.Now(), h.repairRound(damaged, copying)
			switch waiting := h.reopenRound(&failures); {
			case busy:
				pause = min(time.Since(began), repairPause) // leaves some of the disk's time to others
			case len(copying) > 0:
				pause = repairPause
			case len(damaged) > 0 || waiting:
				pause = repairIdlePause
			default:
				pause = -1
			}
			if pause > 0 {
				_ = retry.Sleep(h.ctx, pause)
			}
		}
	}
}

// repairRound takes one step for each replica, and reports whether some have more to read at once.
func (h *Host) repairRound(damaged []*damage, copying []*newCopy) bool {
	session, img := h.view.Session(), h.view.Image()
	if session == nil || session.Incarnation() < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	r := repairRound{h: h, ctx: ctx, session: session, img: img}
	if len(damaged) > 0 {
		r.countClaims(damaged, copying)
	}
	var busy atomic.Bool
	var steps bulkio.Group
	for _, d := range damaged {
		steps.Go(func() {
			r.awaitTurn(d)
			if r.reread(d) {
				busy.Store(true)
			}
		})
	}
	for _, c := range copying {
		steps.Go(func() {
			if r.advance(c) {
				busy.Store(true)
			}
		})
	}
	steps.Wait()
	return busy.Load()
}

// repairRound is what the steps of one round share.
type repairRound struct {
	h       *Host
	ctx     context.Context // of writes to ZooKeeper
	session *zksession.Session
	img     *metadata.Image

	mu struct {
		sync.Mutex
		claimed map[*logdir.Dir]int64 // the space that new copies have yet to fill
	}
}

// countClaims sums up the space that the repairs under way still need. Copies that do not fit together would fill the
// disk, and none would get to delete its damaged files.
func (r *repairRound) countClaims(damaged []*damage, copying []*newCopy) {
	claimed := map[*logdir.Dir]int64{}
	for _, d := range damaged {
		if !time.Now().Before(d.notBefore) { // it asks again
			d.claim = 0
		}
		claimed[d.dir] += d.claim
	}
	for _, c := range copying {
		rest := c.bytes
		if p := r.h.ByKey(c.key); p != nil {
			rest -= p.log.Size()
		}
		claimed[c.dir] += max(rest, 0)
	}
	r.mu.claimed = claimed
}

// claim takes space for a new copy, and reports whether the directory has it.
func (r *repairRound) claim(dir *logdir.Dir, bytes int64) bool {
	_, free := dir.Size()
	r.mu.Lock()
	defer r.mu.Unlock()
	if dir.Full() || (free >= 0 && free < r.mu.claimed[dir]+bytes+repairSpareBytes) {
		return false
	}
	r.mu.claimed[dir] += bytes
	return true
}

// repairers returns the test for the brokers that count in a partition's queue of repairs.
func repairers(img *metadata.Image, mp *metadata.Partition) func(int32) bool {
	return func(b int32) bool {
		return img.Brokers[b] != nil && img.Features[b].Repairs && slices.Contains(mp.Replicas, b)
	}
}

// awaitTurn asks for a damaged replica's turn, and passes it to run if it gets it. The last replica in sync goes on
// instead.
func (r *repairRound) awaitTurn(d *damage) {
	h := r.h
	t, mp := h.assigned(r.img, d.key)
	if mp == nil {
		h.endRepair(d.key, d, nil)
		return
	}
	if p := h.ByKey(d.key); p != nil && !d.sealed && h.isLastCopy(mp) {
		d.sealed = true
		_ = p.log.SealDamage() // the log reports a lasting failure to Fail
	}
	if _, turn := replicastate.BeginRepair(mp.State, h.self, repairers(r.img, mp)); !turn || d.dir.Failure() != nil {
		d.stall = stall{}
		return
	}
	r.passTurn(t, d.key, d.stall.lasts(0))
	if time.Now().Before(d.notBefore) {
		return
	}
	bytes := d.dir.StoredBytes(d.key)
	d.noSpace.Store(!r.claim(d.dir, bytes))
	if d.noSpace.Load() {
		d.claim, d.notBefore = 0, time.Now().Add(repairRetry)
		return
	}
	// The state as ZooKeeper has it decides: the image may be from before the replica last joined the ISR.
	granted, _ := r.session.AmendState(r.ctx, t, d.key.Index, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		return replicastate.BeginRepair(s, h.self, repairers(r.img, mp))
	}) // the next round tries again
	if granted != nil {
		d.claim, d.notBefore = bytes, time.Now().Add(repairRetry) // in case run fails
		h.repairs.mu.Lock()
		h.repairs.mu.granted = append(h.repairs.mu.granted, d)
		h.repairs.mu.Unlock()
		h.wakeUp()
	}
}

// passTurn lets the partition's next repair begin, if this one is stuck.
func (r *repairRound) passTurn(t *metadata.Topic, key logdir.Key, stuck bool) {
	if stuck && len(t.Partitions[key.Index].State.Damaged) > 1 {
		_, _ = r.session.AmendState(r.ctx, t, key.Index, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
			return replicastate.PassTurn(s, r.h.self)
		}) // tried again after stallMax
	}
}

// setAsideGranted closes the damaged replicas whose turn has come, sets their files aside, and adds their topics to
// those that run applies next, which opens the empty ones.
func (h *Host) setAsideGranted(img *metadata.Image, topics map[string]struct{}) {
	h.repairs.mu.Lock()
	n := min(len(h.repairs.mu.granted), setAsideMax)
	granted, rest := h.repairs.mu.granted[:n], h.repairs.mu.granted[n:]
	h.repairs.mu.granted = rest
	h.repairs.mu.Unlock()
	if len(rest) > 0 {
		h.wakeUp()
	}
	var working bulkio.Group
	defer working.Wait()
	for _, d := range granted {
		_, mp := h.assigned(img, d.key)
		if now, _ := h.repairs.of(d.key); now != d || mp == nil || img.Tombstones[d.key.Topic] != nil {
			continue
		}
		if _, turn := replicastate.BeginRepair(mp.State, h.self, repairers(img, mp)); turn {
			topics[d.topic] = struct{}{}
			working.Go(func() { h.setAsideDamaged(d) })
		}
	}
}

func (h *Host) setAsideDamaged(d *damage) {
	if d.dir.Vanished() {
		return
	}
	c := &newCopy{topic: d.topic, key: d.key, dir: d.dir}
	if p := h.ByKey(d.key); p != nil {
		c.dir = p.dir.Load()
		h.closeBroken(p)
	}
	c.acknowledged = c.dir.SavedWatermark(d.key)
	if err := c.dir.SetAside(d.key); err != nil {
		h.log.Warn("a damaged replica cannot be set aside yet", "topic", d.topic, "partition", d.key.Index, "err", err)
		c.dir.ProbeSoon()
		return
	}
	c.bytes = c.dir.DamagedBytes(d.key)
	h.dirs.Admit(d.key)
	h.repairs.begin(c)
}

// advance takes the next step of a new copy, and reports whether it has more to read at once.
func (r *repairRound) advance(c *newCopy) (more bool) {
	h := r.h
	t, mp := h.assigned(r.img, c.key)
	p := h.ByKey(c.key)
	switch {
	case mp == nil:
		h.endRepair(c.key, nil, c)
		return false
	case p == nil || p.copy.Load() != c || p.failed() || !p.verified() || p.patched():
		end := int64(0)
		if p != nil {
			end = p.log.LEO()
			more = c.preparePatch(p)
		}
		c.readBack = 0 // the log may yet be truncated
		r.passTurn(t, c.key, c.stall.lasts(end))
		return more
	case time.Now().Before(c.notBefore):
		return false
	}
	done, err := c.verify(p, mp)
	switch {
	case err != nil:
		c.notBefore = time.Now().Add(repairRetry)
		if !p.reportDamage(err) && h.ByKey(c.key) == p && h.ctx.Err() == nil {
			h.log.Warn("the repair of a replica cannot be completed yet", "topic", c.topic, "partition", c.key.Index, "err", err)
		}
		return false
	case !done:
		return true
	}
	p.copy.Store(nil)
	h.repairs.completed.Add(1)
	if !c.dir.JournalDamaged() {
		h.log.Info("a damaged replica is repaired", "topic", c.topic, "partition", c.key.Index, "bytes", p.log.Size())
	}
	h.endRepair(c.key, nil, c)
	return false
}

// verify takes the next step with a copy that has caught up: it reads the copy back from the disk, keeps the records
// that only the damaged files have, and deletes those files.
func (c *newCopy) verify(p *Replica, mp *metadata.Partition) (done bool, err error) {
	if c.readBack == 0 {
		c.caughtUp = p.log.LEO()
		err = p.log.Flush()
	}
	for read, n := int64(0), int64(0); c.readBack < math.MaxInt64 && err == nil; read += max(n, 1) {
		if read >= repairStepBytes {
			return false, nil
		}
		if c.readBack, n, err = p.log.Scrub(c.readBack, scrubPieceBytes); errors.Is(err, io.EOF) || (err == nil && c.readBack > c.caughtUp) {
			c.readBack, err = math.MaxInt64, nil
		}
	}
	if err != nil {
		return false, err
	}
	if done, err = c.keepLacking(p, mp); !done || err != nil {
		return false, err
	}
	c.remnant.close()
	return true, c.dir.RemoveDamaged(c.key)
}

// endRepair forgets a replica's damage or copy. markOffline then takes it off the partition's list, and run deletes a
// journal that nothing needs any more.
func (h *Host) endRepair(key logdir.Key, d *damage, c *newCopy) {
	h.repairs.drop(key, d, c)
	h.markSoon()
	h.wakeUp()
}

// discardJournals deletes each damaged journal once every replica that may be in it has a verified copy.
func (h *Host) discardJournals(img *metadata.Image) {
	for _, dir := range h.dirs.Online() {
		if !dir.JournalDamaged() || h.needsJournal(dir) || h.hasUnopened(img) {
			continue
		}
		if err := h.dirs.DiscardJournal(dir); err != nil {
			h.log.Warn("a damaged journal cannot be deleted", "dir", dir.Path(), "err", err) // tried again with the next image
		} else {
			h.log.Info("the partitions of a damaged journal are repaired", "dir", dir.Path())
		}
	}
}

// needsJournal reports whether a replica may still have records only in a directory's damaged journal. With two such
// journals a replica may be in either.
func (h *Host) needsJournal(dir *logdir.Dir) bool {
	damaged, copying := h.repairs.all()
	return slices.ContainsFunc(damaged, func(d *damage) bool { return d.dir == dir || d.dir.JournalDamaged() }) ||
		slices.ContainsFunc(copying, func(c *newCopy) bool { return c.dir == dir || c.dir.JournalDamaged() })
}

// hasUnopened reports whether an assigned replica cannot be opened, for whatever reason.
func (h *Host) hasUnopened(img *metadata.Image) bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for key := range h.mu.broken {
		if _, mp := h.assigned(img, key); mp != nil {
			return true
		}
	}
	return false
}
