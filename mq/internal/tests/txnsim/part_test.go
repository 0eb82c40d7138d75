package txnsim

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// part is a partition with two replicas. What one of them replicates counts when the other, if it is in sync, has it.
type part struct {
	w                 *world
	n                 int32
	logs              [2]*partition.Partition
	cfgs              [2]partition.Config
	leaderIndex       int
	epoch             int32
	followerOutOfSync bool          // the other one is not in sync
	followerAwayUntil time.Duration // until then it fetches nothing
	hw                int64
	waiting           []waiter
	reader            reader
}

// waiter waits until what is below end is replicated.
type waiter struct {
	end  int64
	done func(kerr.Code)
}

func (w *world) newPart(n int32) *part {
	p := &part{w: w, n: n, epoch: 1, reader: reader{w: w}}
	for i := range p.logs {
		p.cfgs[i] = partition.Config{
			Dir: "t", FS: vfs.NewMem(), Flusher: w.flusher, TopicID: [16]byte{1},
			Settings: partition.Settings{
				SegmentBytes: 4 << 10, FlushMessages: math.MaxInt64, Compacts: true,
				Compaction: partition.Compaction{DirtyRatio: 0.1, DeleteRetention: 500},
			},
		}
		p.open(i)
	}
	p.begin()
	return p
}

func (p *part) leader() *partition.Partition   { return p.logs[p.leaderIndex] }
func (p *part) follower() *partition.Partition { return p.logs[1-p.leaderIndex] }

func (p *part) open(i int) {
	log, err := partition.Open(p.cfgs[i])
	p.w.must(err)
	p.logs[i] = log
}

// close ends the partition with the seed.
func (p *part) close() {
	for _, l := range p.logs {
		l.Abort()
	}
}

// begin has both replicas begin the present leader epoch.
func (p *part) begin() {
	p.w.must(p.leader().StartEpoch(p.epoch))
	p.w.must(p.follower().Follow(p.epoch))
	for _, x := range p.waiting {
		x.done(kerr.NotLeaderOrFollower)
	}
	p.waiting = nil
	if p == p.w.offsets {
		p.w.loadGroups()
	}
}

// elect has the other replica lead, if it may.
func (p *part) elect() bool {
	if p.followerOutOfSync {
		return false
	}
	p.leaderIndex, p.epoch = 1-p.leaderIndex, p.epoch+1
	if p.follower().LEO() > p.leader().LEO() {
		p.w.engine.Mark("truncated")
	}
	end := p.leader().LEO()
	p.begin()
	_, err := p.follower().TruncateTo(p.epoch, end)
	p.w.must(err)
	return true
}

// restart ends a replica's process and starts it again, with what it knew at its end or with what the log says.
func (p *part) restart(i int) {
	if i == p.leaderIndex && !p.elect() {
		p.epoch++
	}
	if sim.Chance(p.w.rng, 0.5) {
		p.w.must(p.logs[i].Close())
	} else {
		p.logs[i].Abort()
	}
	p.open(i)
	p.begin()
}

// replicate has the follower fetch.
func (p *part) replicate() {
	l, f := p.leader(), p.follower()
	if erased := l.Erased(); erased > f.LEO() && erased > f.Erased() {
		p.w.engine.Mark("copied anew")
		p.w.must(f.TruncateFullyAndStartAt(p.epoch, l.LogStart(), erased, nil))
	}
	records, err := l.Read(nil, f.LEO(), 2000, l.LEO())
	p.w.must(err)
	_, err = f.AppendAsFollower(p.epoch, records)
	p.w.must(err)
	if f.LEO() == l.LEO() {
		p.followerOutOfSync = false
		if len(records) > 0 {
			p.sameProducers()
		}
	}
	p.advance()
}

// advance moves the high watermark, and releases its waiters.
func (p *part) advance() {
	hw := p.leader().LEO()
	if !p.followerOutOfSync {
		hw = min(hw, p.follower().LEO())
	}
	p.hw = max(p.hw, hw)
	var done []waiter
	p.waiting = slices.DeleteFunc(p.waiting, func(x waiter) bool {
		if x.end <= p.hw {
			done = append(done, x)
		}
		return x.end <= p.hw
	})
	for _, x := range done {
		x.done(kerr.None)
	}
}

// run replicates now and then.
func (p *part) run() {
	if !p.followerOutOfSync || p.w.faultsEnded || (p.w.engine.Now() > p.followerAwayUntil && sim.Chance(p.w.rng, 0.05)) {
		p.replicate()
	}
	p.w.engine.After(sim.Exp(p.w.rng, 8*time.Millisecond), p.run)
}

// compact compacts one of the replicas.
func (p *part) compact(i int) {
	l := p.logs[i]
	p.w.must(l.Flush())
	removed, err := l.Compactor.Compact(p.w.now(), min(p.hw, l.LEO()), func(int) error { return nil })
	p.w.must(err)
	if removed > 0 {
		p.w.engine.Mark("compacted")
	}
}

// codeOf is a log's refusal in the protocol's words.
func (w *world) codeOf(err error) kerr.Code {
	for _, c := range []struct {
		err  error
		code kerr.Code
	}{
		{partition.ErrFencedEpoch, kerr.NotLeaderOrFollower},
		{partition.ErrTxnState, kerr.InvalidTxnState},
		{partition.ErrInvalidProducerEpoch, kerr.InvalidProducerEpoch},
		{partition.ErrOutOfOrderSequence, kerr.OutOfOrderSequenceNumber},
		{partition.ErrCoordinatorFenced, kerr.TransactionCoordinatorFenced},
	} {
		if errors.Is(err, c.err) {
			w.engine.Mark("log." + c.code.String())
			w.engine.Tracef("refused: %v", err)
			return c.code
		}
	}
	w.must(err)
	return kerr.KafkaStorageError
}

// appended responds when an append is replicated.
func (p *part) appended(a partition.Appended, err error, reply func(kerr.Code)) {
	if err != nil {
		reply(p.w.codeOf(err))
		return
	}
	p.waiting = append(p.waiting, waiter{a.NextOffset, reply})
	p.advance()
}

// produce appends a client's batch.
func (p *part) produce(c *client, spec batch.Spec, records []byte, reply func(kerr.Code)) {
	p.join(c, spec, reply, func(guard uint64) {
		in, err := p.leader().Inspect(records, p.w.now(), nil)
		p.w.must(err)
		a, err := p.leader().AppendAsLeader(p.epoch, in.Guarded(guard), p.w.now())
		p.appended(a, err, reply)
	})
}

// join calls then once the coordinator has confirmed a client's transaction, as a broker does; else it replies.
func (p *part) join(c *client, spec batch.Spec, reply func(kerr.Code), then func(guard uint64)) {
	epoch := p.epoch
	guard := p.leader().Txns.GuardSequence(spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence)
	finish := func() {
		if p.epoch != epoch {
			reply(kerr.NotLeaderOrFollower)
			return
		}
		then(guard)
	}
	if guard == 0 {
		finish()
		return
	}
	asked := p.w.pickCoordinator()
	call(p.w, false, func(reply func(kerr.Code)) { asked.confirm(c, spec, p.n, reply) }, func(code kerr.Code, ok bool) {
		switch {
		case !ok || (code == kerr.None && p.leader().Txns.CoordinatorEpoch(spec.ProducerID) > asked.epoch):
			reply(kerr.NotEnoughReplicas)
		case code != kerr.None:
			reply(code)
		default:
			finish()
		}
	})
}

// writeMarker writes a transaction's marker.
func (p *part) writeMarker(producer int64, epoch int16, m batch.Marker, strict bool, reply func(kerr.Code)) {
	a, err := p.leader().AppendMarker(p.epoch, producer, epoch, m, strict)
	if a.Duplicate {
		p.w.engine.Mark("marker again")
	}
	p.appended(a, err, func(code kerr.Code) {
		if code == kerr.None && p == p.w.offsets {
			p.w.groups.machine.EndTxn(p.w.now(), producer, a.BaseOffset, m.Type == batch.Commit)
		}
		reply(code)
	})
}

func (p *part) String() string {
	return fmt.Sprintf("partition %d: log end %d, high watermark %d, last stable offset %d", p.n, p.leader().LEO(), p.hw, p.leader().Txns.LastStable(p.hw))
}
