package mqsim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// A new leader may have to move its log start, since others have deleted records while it was away. This file checks
// that it deletes neither more nor less than they did.

// deletions is what the checker knows about the deleted records of one partition.
type deletions struct {
	everDeleted map[rec]bool // by retention, a client or a finished job, at any leader
	// confirmedStart is the highest log start for which a leader would have acknowledged a DeleteRecords.
	confirmedStart int64
	// mayKeepDeleted has the replicas that may bring back records below confirmedStart, by the limits that
	// replication/DESIGN.md states. Such a replica was restored, or a comparison with a restored one has lowered the
	// state's log start. It leaves the set when it has deleted the records, or when a comparison of logs must have told
	// it of them.
	mayKeepDeleted map[int32]bool
}

// deleteRecords plays a client that deletes the committed records of a partition, and waits for the response.
func (c *cluster) deleteRecords(n int32) bool {
	b := c.runningLeader(n)
	if b == nil || b.parts[n] == nil {
		return false
	}
	p := b.parts[n]
	hw, known := p.replica.HighWatermark()
	if !known || hw <= p.log.start || p.log.synced < hw {
		return false
	}
	b.trim(p, hw)
	b.awaitDeleted(p, hw)
	return true
}

// awaitDeleted does what a broker does before it responds to DeleteRecords.
func (b *broker) awaitDeleted(p *partition, start int64) {
	if p.replica.Role().Kind != replicastate.Leader || p.replica.Deleted(start) {
		return
	}
	p.replica.RecordDeletion(start)
	b.drain()
	b.after(10*time.Millisecond, func() { b.awaitDeleted(p, start) })
}

// leaderDeletes notes that a leader is about to delete the records below start.
func (k *checker) leaderDeletes(p *partition, start int64) {
	t := k.truth[p.n]
	t.deleted = max(t.deleted, start)
	for _, r := range p.log.recs[:start-p.log.start] {
		t.everDeleted[r] = true
	}
}

// observeDeletion notes that a leader holds its deletion to be final, and that a replica has followed it.
func (k *checker) observeDeletion(b *broker, p *partition) {
	t, role := k.truth[p.n], p.replica.Role()
	leads := role.Kind == replicastate.Leader && role.Epoch >= t.state.LeaderEpoch
	if leads && p.log.start > t.confirmedStart && p.replica.Deleted(p.log.start) && !p.log.deletedOthers(t.committed) {
		k.c.engine.Tracef("partition %d: the deletion below %d is confirmed", p.n, p.log.start)
		t.confirmedStart = p.log.start
		for _, other := range k.c.brokers {
			// A replica may have been restored since its last fetch.
			t.mayKeepDeleted[other.id] = t.damaged[other.id]
		}
	}
	if p.log.start >= t.confirmedStart {
		delete(t.mayKeepDeleted, b.id)
	}
}

// noteMissedDeletions updates mayKeepDeleted for a new state of a partition.
func (k *checker) noteMissedDeletions(n int32, old, s zklayout.PartitionState) {
	t := k.truth[n]
	afterRestore := t.anyMayLack() || t.lostCommitted
	if s.LogStart < old.LogStart && (afterRestore || t.uncleanRequested) { // the state reminds no replica any more
		for _, b := range k.c.brokers {
			t.mayKeepDeleted[b.id] = true
		}
	}

	yields := old.Leader >= 0 && s.Leader < 0 && !slices.Contains(old.Complete(), s.ISR[0])
	if !yields {
		return
	}
	// The loser must pass its log start on, if both logs end in the same epoch.
	loser, winner := k.c.broker(old.Leader).disk.logs[n], k.c.broker(s.ISR[0]).disk.logs[n]
	if loser != nil && winner != nil && loser.start >= t.confirmedStart && loser.lastEpoch() == winner.lastEpoch() {
		delete(t.mayKeepDeleted, s.ISR[0])
	}
}

// trimsAtElection checks that a new leader deletes only what an earlier one has deleted. A stale leader may also
// have records that were never committed at the deleted offsets, if the replica that could show that was too late.
func (k *checker) trimsAtElection(b *broker, p *partition, start int64) {
	t := k.truth[p.n]
	for o := p.log.start; o < start; o++ {
		r := p.log.at(o)
		replaced := o < t.deleted && o < int64(len(t.committed)) && t.committed[o] != r && !t.everGivenUp[r]
		if replaced && k.twoStaleAndALateThird(b, p) {
			k.c.engine.Mark("limit.two.stale.trims")
		} else if !t.everDeleted[r] {
			k.failf("R39: partition %d: broker %d deletes %v as it begins to lead, which no leader had deleted", p.n, b.id, r)
		}
	}
}

// keepsDeletions checks that a new leader serves no record whose deletion was confirmed.
func (k *checker) keepsDeletions(b *broker, p *partition) {
	t, epoch := k.truth[p.n], p.replica.Role().Epoch
	if p.log.start >= t.confirmedStart || epoch < t.state.LeaderEpoch {
		return
	}

	// A report shows the deletion if this log continues the reported one in a later epoch.
	history := slices.Concat(p.log.deleted, p.log.recs)
	showsDeletion := func(req replicastate.FetchRequest) bool {
		if req.LeaderEpoch != epoch || req.LogStart < t.confirmedStart || req.Offset >= p.log.end() {
			return false
		}
		return history[req.Offset-1].epoch == req.LastEpoch && req.LastEpoch < p.log.lastEpoch()
	}
	if !t.mayKeepDeleted[b.id] || slices.ContainsFunc(p.reports, showsDeletion) {
		k.failf("R39: partition %d: broker %d leads from %d, but the records below %d were deleted", p.n, b.id, p.log.start, t.confirmedStart)
	}
	k.c.engine.Mark("deleted.return")
	t.confirmedStart = p.log.start
}

// The leader of a quiet topic dies with the first record of its epoch. The others expire all records, and then all
// brokers restart. The former leader has the best log, and must delete them too. Random faults leave no topic so quiet.
func TestDeletionBehindAStrandedRecord(t *testing.T) {
	sim.Batch{
		Package: "./mq/internal/tests/mqsim", Name: "TestDeletionBehindAStrandedRecord", Seeds: "1-8",
		RequiredSeeds: 8, Required: []string{"isr.yield", "leader.trims"},
		Run: func(e *sim.Engine) error {
			c := startCalm(e)
			err := c.runFor(6 * time.Second)
			if err == nil {
				err = c.drillStrandedRecord()
			}
			e.Count("ops", uint64(c.clients[0].sent))
			e.Count("faults", 1)
			return err
		},
	}.Test(t)
}

func (c *cluster) drillStrandedRecord() error {
	for _, k := range c.clients {
		k.stop = true
	}
	restartLeader := func() {
		b := c.runningLeader(0)
		b.stop()
		b.start()
	}
	strandRecord := func() {
		b, id := c.runningLeader(0), c.token()
		b.produce(b.parts[0], c.clientNode(), msg{kind: produceRequest, id: id, value: int64(id), all: true})
		b.stop()
	}
	var deletedBelow int64
	expireAll := func() { // unlike DeleteRecords, retention leaves no trace in the partition's state
		b := c.runningLeader(0)
		deletedBelow, _ = b.parts[0].replica.HighWatermark()
		b.trim(b.parts[0], deletedBelow)
	}

	for _, step := range []func(){restartLeader, strandRecord, expireAll, func() { c.restartAll(c.rng) }} {
		if err := c.runFor(5 * time.Second); err != nil {
			return err
		}
		step()
	}
	if err := c.runFor(10 * time.Second); err != nil {
		return err
	}
	if start := c.runningLeader(0).parts[0].log.start; start < deletedBelow {
		return fmt.Errorf("R39: the leader begins at %d, but the records below %d were deleted", start, deletedBelow)
	}
	return nil
}
