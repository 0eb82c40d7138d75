package replicahost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// moveRatePeriod is how soon a throttled move notices that the rate has changed.
const moveRatePeriod = 200 * time.Millisecond

// dirMoves is the queue of replicas that move to another data directory of the broker (KIP-113). One goroutine moves
// them, one after the other.
type dirMoves struct {
	wake chan struct{}
	lock chan struct{} // held while a move is requested, committed or cleaned up

	mu    sync.Mutex
	queue []*dirMove
}

// dirMove is the move of one replica. It implements partition.Mover.
type dirMove struct {
	p         *Replica
	to        *logdir.Dir
	cancelled atomic.Bool
	size, end atomic.Int64 // of the copy
}

func (ms *dirMoves) all() []*dirMove {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return slices.Clone(ms.queue)
}

// of returns a partition's move; nil if it has none.
func (ms *dirMoves) of(key logdir.Key) *dirMove {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if i := slices.IndexFunc(ms.queue, func(m *dirMove) bool { return m.p.key == key }); i >= 0 {
		return ms.queue[i]
	}
	return nil
}

func (ms *dirMoves) add(m *dirMove) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.queue = append(ms.queue, m)
}

func (ms *dirMoves) remove(m *dirMove) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.queue = slices.DeleteFunc(ms.queue, func(other *dirMove) bool { return other == m })
}

// release unlocks the moves and wakes runMoves.
func (ms *dirMoves) release() {
	<-ms.lock
	wake.Up(ms.wake)
}

// moveTo begins to move a replica, and cancels any other move of it. If the replica is in that directory already, it
// only cancels.
func (h *Host) moveTo(p *Replica, to *logdir.Dir) error {
	h.moves.lock <- struct{}{}
	defer h.moves.release()
	if _, err := h.dirs.Home(p.key); err != nil {
		return err
	}
	if h.ctx.Err() != nil {
		return kerr.ErrClosed
	}
	if m := h.moves.of(p.key); m != nil {
		if m.p == p && m.to == to {
			return nil
		}
		m.cancelled.Store(true)
		h.moves.remove(m)
		_ = m.to.SetStage(p.key, logdir.StageObsolete) // at worst the next start takes the move up again
	}
	if p.dir.Load() == to {
		return nil
	}
	if h.ByKey(p.key) != p {
		return kerr.ErrClosed
	}
	if err := to.SetStage(p.key, logdir.StageFuture); err != nil {
		return err
	}
	h.moves.add(&dirMove{p: p, to: to})
	return nil
}

// ResumeMoves restarts the moves that the last process did not finish.
func (h *Host) ResumeMoves() {
	h.moves.lock <- struct{}{}
	defer h.moves.release()
	for _, d := range h.dirs.Online() {
		for key, s := range d.Staged() {
			p := h.ByKey(key)
			if s == logdir.StageObsolete || p == nil || p.dir.Load() == d || h.moves.of(key) != nil {
				continue
			}
			if s == logdir.StageFuture || d.SetStage(key, logdir.StageFuture) == nil {
				h.moves.add(&dirMove{p: p, to: d})
			}
		}
	}
}

// runMoves carries out moves until the host ends.
func (h *Host) runMoves() {
	for woken(h, h.moves.wake) {
		if err := h.dirs.Each(h.sweep); err != nil && h.ctx.Err() == nil {
			h.log.Warn("the copy that a move between data directories has left cannot be deleted", "err", err)
		}
		if all := h.moves.all(); len(all) > 0 && h.ctx.Err() == nil {
			all[0].run()
			wake.Up(h.moves.wake)
		}
	}
}

// sweep deletes the copies in a directory that no move needs. It keeps those of replicas that the broker refuses to
// open: such a copy may be the only one.
func (h *Host) sweep(d *logdir.Dir) error {
	h.moves.lock <- struct{}{}
	defer func() { <-h.moves.lock }()
	needed := map[logdir.Key]bool{}
	for _, m := range h.moves.all() {
		needed[m.p.key] = m.to == d
	}
	for key := range d.Staged() {
		if needed[key] || h.dirs.IsRefused(key) || h.ctx.Err() != nil {
			continue
		}
		if err := h.saveWatermarksOf(d); err != nil { // the file must not name the replica once its stage is gone
			return err
		}
		if err := d.Unstage(key); err != nil {
			return err
		}
		if h.view.Image().TopicByID(key.Topic) == nil {
			d.RemoveTopicIfEmpty(key.Topic)
			h.wakeUp() // the copy may have blocked the topic's deletion
		}
	}
	return nil
}

func (m *dirMove) run() {
	h, from := m.p.host, m.p.dir.Load()
	defer h.moves.remove(m)
	err := m.abortReason()
	if err == nil {
		err = m.to.RemovePartition(m.p.key)
	}
	if err == nil {
		err = m.p.log.Move(m.to.LogConfig(m.p.key), m)
	}
	log := h.log.With("topic", m.p.topic, "partition", m.p.key.Index, "from", from.Label(), "to", m.to.Label())
	switch {
	case err == nil:
		log.Info("moved a replica to another data directory", "bytes", m.p.log.Size())
		m.p.changeFetcher()
		m.p.failWithDisk()
		h.markSoon()
	case !errors.Is(m.abortReason(), context.Canceled):
		log.Error("a replica could not be moved to another data directory", "err", err)
		from.ProbeSoon()
		m.to.ProbeSoon()
	}
}

// abortReason returns why the move cannot go on, or nil.
func (m *dirMove) abortReason() error {
	switch h := m.p.host; {
	case m.cancelled.Load() || h.ByKey(m.p.key) != m.p || h.ctx.Err() != nil:
		return context.Canceled
	case m.to.Full():
		return logdir.ErrFull
	case h.repairs.pending(m.p.key):
		return errors.New("the replica is damaged, or being repaired")
	}
	return errors.Join(m.p.dir.Load().Failure(), m.to.Failure())
}

// Copied implements partition.Mover. It sleeps as long as the throttle demands.
func (m *dirMove) Copied(piece int, size, end int64) error {
	m.size.Store(size)
	m.end.Store(end)
	h := m.p.host
	for debt := float64(piece); debt > 0 && m.abortReason() == nil; {
		now := h.cfg.Dynamic(h.view.Image())
		rate := now.Rate(brokercfg.MoveThrottle)
		if rate == 0 {
			break
		}
		_ = retry.Sleep(h.ctx, min(moveRatePeriod, time.Duration(debt/rate*float64(time.Second))))
		debt -= rate * moveRatePeriod.Seconds()
	}
	return m.abortReason()
}

// Commit implements partition.Mover, in the steps that logdir.Stage lists.
func (m *dirMove) Commit() error {
	h, key := m.p.host, m.p.key
	h.moves.lock <- struct{}{}
	defer h.moves.release()
	if err := errors.Join(m.abortReason(), m.to.CheckIdentity()); err != nil {
		return err
	}
	if err := m.to.SetStage(key, logdir.StageReady); err != nil {
		return err
	}
	defer h.moves.remove(m)
	err := m.p.dir.Load().SetStage(key, logdir.StageObsolete)
	if err == nil {
		err = m.to.SetStage(key, logdir.StageCurrent)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", partition.ErrInDoubt, err)
		h.dirs.Refuse(key, err)
		return err
	}
	h.dirs.Rehome(key, m.to)
	m.p.dir.Store(m.to)
	h.watermarksDirty.Store(true)
	return nil
}

// MoveReplica implements backend.Dirs.
func (h *Host) MoveReplica(topic string, partition int32, dir string) kerr.Code {
	img, dir := h.view.Image(), filepath.Clean(dir)
	i := slices.IndexFunc(h.dirs.All(), func(d *logdir.Dir) bool { return d.Label() == dir })
	if i < 0 {
		return kerr.LogDirNotFound
	}
	to := h.dirs.All()[i]
	if to.Failure() != nil {
		return kerr.KafkaStorageError
	}
	if img.Partition(topic, partition) == nil {
		if backend.CheckTopicName(topic) == "" {
			h.dirs.Prefer(topic, partition, to)
		}
		return kerr.UnknownTopicOrPartition
	}
	key, session := logdir.Key{Topic: img.Topics.Get(topic).ID, Index: partition}, h.view.Session()
	switch p := h.ByKey(key); {
	case h.isBroken(key):
		return kerr.KafkaStorageError
	case p == nil:
		h.dirs.Prefer(topic, partition, to)
		return kerr.ReplicaNotAvailable
	case session == nil || session.Incarnation() < 0:
		return kerr.ReplicaNotAvailable
	case p.failed() || h.repairs.pending(key) || (to.Full() && p.dir.Load() != to) || h.moveTo(p, to) != nil:
		return kerr.KafkaStorageError
	}
	return kerr.None
}

// LogDirs implements backend.Dirs.
func (h *Host) LogDirs(wanted func(string, int32) bool) []kmsg.DescribeLogDirsResponseDir {
	dirs := make([]kmsg.DescribeLogDirsResponseDir, len(h.dirs.All()))
	for i, d := range h.dirs.All() {
		dirs[i].Default()
		dirs[i].Dir = d.Label()
		if d.Failure() != nil {
			dirs[i].ErrorCode = int16(kerr.KafkaStorageError)
		} else {
			dirs[i].TotalBytes, dirs[i].UsableBytes = d.Size()
		}
	}
	add := func(d *logdir.Dir, p *Replica, entry kmsg.DescribeLogDirsResponseDirTopicPartition) {
		dir := &dirs[slices.IndexFunc(h.dirs.All(), func(o *logdir.Dir) bool { return o.Label() == d.Label() })]
		if dir.ErrorCode != 0 {
			return
		}
		if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != p.topic {
			dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: p.topic})
		}
		t := &dir.Topics[len(dir.Topics)-1]
		entry.Partition = p.key.Index
		t.Partitions = append(t.Partitions, entry)
	}
	moves := map[*Replica]*dirMove{}
	for _, m := range h.moves.all() { // read before the directories, or a move that ends meanwhile would seem cancelled
		moves[m.p] = m
	}
	all := slices.DeleteFunc(h.All(), func(p *Replica) bool { return !wanted(p.topic, p.key.Index) || p.dir.Load().Failure() != nil })
	slices.SortFunc(all, func(p, q *Replica) int {
		return cmp.Or(cmp.Compare(p.topic, q.topic), cmp.Compare(p.key.Index, q.key.Index))
	})
	for _, p := range all {
		d := p.dir.Load()
		add(d, p, kmsg.DescribeLogDirsResponseDirTopicPartition{Size: p.log.StoredSize(), OffsetLag: p.lag()})
		if m := moves[p]; m != nil && m.to != d {
			lag := p.log.LEO() - max(m.end.Load(), p.log.LogStart())
			add(m.to, p, kmsg.DescribeLogDirsResponseDirTopicPartition{Size: m.size.Load(), OffsetLag: max(lag, 0), IsFuture: true})
		}
	}
	return dirs
}

func (p *Replica) lag() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Lag()
}
