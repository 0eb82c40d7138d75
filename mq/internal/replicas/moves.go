package replicas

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
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
)

const (
	// moveRatePeriod is how soon a move that waits notices another rate.
	moveRatePeriod = 200 * time.Millisecond
)

// dirMoves are the replicas on their way to another data directory of the broker (KIP-113). One goroutine moves them, one after the other.
type dirMoves struct {
	wake chan struct{}
	turn chan struct{} // held while a move is asked for, committed or cleaned up after

	mu    sync.Mutex
	queue []*dirMove
}

// dirMove is one of them. It implements partition.Mover.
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

// release gives the turn back, and has the moving goroutine look at what has changed.
func (ms *dirMoves) release() {
	<-ms.turn
	wake.Up(ms.wake)
}

// moveTo begins to move a replica, in place of any other move. To where the replica is, it only cancels that.
func (h *Host) moveTo(p *Replica, to *logdir.Dir) error {
	h.moves.turn <- struct{}{}
	defer h.moves.release()
	if _, err := h.disks.Home(p.key); err != nil {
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
	if p.disk.Load() == to {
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

// ResumeMoves begins anew the moves that the last process did not finish.
func (h *Host) ResumeMoves() {
	h.moves.turn <- struct{}{}
	defer h.moves.release()
	for _, d := range h.disks.Online() {
		for key, s := range d.Staged() {
			p := h.ByKey(key)
			if s == logdir.StageObsolete || p == nil || p.disk.Load() == d || h.moves.of(key) != nil {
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
	for {
		select {
		case <-h.moves.wake:
		case <-h.ctx.Done():
			return
		}
		if err := h.disks.Each(h.sweep); err != nil && h.ctx.Err() == nil {
			h.log.Warn("the copy that a move between data directories has left cannot be deleted", "err", err)
		}
		if all := h.moves.all(); len(all) > 0 && h.ctx.Err() == nil {
			all[0].run()
			wake.Up(h.moves.wake)
		}
	}
}

// sweep deletes the copies in a directory that no move needs. Of a replica that the broker refuses to open, a copy may be the only one.
func (h *Host) sweep(d *logdir.Dir) error {
	h.moves.turn <- struct{}{}
	defer func() { <-h.moves.turn }()
	needed := map[logdir.Key]bool{}
	for _, m := range h.moves.all() {
		needed[m.p.key] = m.to == d
	}
	for key := range d.Staged() {
		if needed[key] || h.disks.IsRefused(key) || h.ctx.Err() != nil {
			continue
		}
		if err := h.saveWatermarksOf(d); err != nil { // which must not name it when its stage is gone
			return err
		}
		if err := d.Unstage(key); err != nil {
			return err
		}
		if h.view.Image().TopicByID(key.Topic) == nil {
			d.RemoveTopicIfEmpty(key.Topic)
			h.nudge() // the copy may have been in the way of the topic's deletion
		}
	}
	return nil
}

func (m *dirMove) run() {
	h, from := m.p.host, m.p.disk.Load()
	defer h.moves.remove(m)
	err := m.obstacle()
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
		m.p.failWithDisk()
		h.markSoon()
	case !errors.Is(m.obstacle(), context.Canceled):
		log.Error("a replica could not be moved to another data directory", "err", err)
		from.ProbeSoon()
		m.to.ProbeSoon()
	}
}

// obstacle says why the move cannot go on.
func (m *dirMove) obstacle() error {
	switch h := m.p.host; {
	case m.cancelled.Load() || h.ByKey(m.p.key) != m.p || h.ctx.Err() != nil:
		return context.Canceled
	case m.to.Full():
		return logdir.ErrFull
	}
	return errors.Join(m.p.disk.Load().Failure(), m.to.Failure())
}

// Copied implements partition.Mover: it keeps to the rate.
func (m *dirMove) Copied(piece int, size, end int64) error {
	m.size.Store(size)
	m.end.Store(end)
	h := m.p.host
	for debt := float64(piece); debt > 0 && m.obstacle() == nil; {
		now := h.cfg.Dynamic(h.view.Image())
		rate := now.Rate(brokercfg.MoveThrottle)
		if rate == 0 {
			break
		}
		_ = retry.Sleep(h.ctx, min(moveRatePeriod, time.Duration(debt/rate*float64(time.Second))))
		debt -= rate * moveRatePeriod.Seconds()
	}
	return m.obstacle()
}

// Commit implements partition.Mover, by the steps that stage lists.
func (m *dirMove) Commit() error {
	h, key := m.p.host, m.p.key
	h.moves.turn <- struct{}{}
	defer h.moves.release()
	if err := errors.Join(m.obstacle(), m.to.CheckIdentity()); err != nil {
		return err
	}
	if err := m.to.SetStage(key, logdir.StageReady); err != nil {
		return err
	}
	defer h.moves.remove(m)
	err := m.p.disk.Load().SetStage(key, logdir.StageObsolete)
	if err == nil {
		err = m.to.SetStage(key, logdir.StageCurrent)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", partition.ErrInDoubt, err)
		h.disks.Refuse(key, err)
		return err
	}
	h.disks.Rehome(key, m.to)
	m.p.disk.Store(m.to)
	h.moved.Store(true)
	return nil
}

// MoveReplica implements backend.Dirs.
func (h *Host) MoveReplica(topic string, partition int32, dir string) kerr.Code {
	img, dir := h.view.Image(), filepath.Clean(dir)
	i := slices.IndexFunc(h.disks.All(), func(d *logdir.Dir) bool { return d.Label() == dir })
	if i < 0 {
		return kerr.LogDirNotFound
	}
	to := h.disks.All()[i]
	if to.Failure() != nil {
		return kerr.KafkaStorageError
	}
	if img.Partition(topic, partition) == nil {
		if backend.CheckTopicName(topic) == "" {
			h.disks.Prefer(topic, partition, to)
		}
		return kerr.UnknownTopicOrPartition
	}
	key, session := logdir.Key{Topic: img.Topics[topic].ID, Index: partition}, h.view.Session()
	switch p := h.ByKey(key); {
	case h.isBroken(key):
		return kerr.KafkaStorageError
	case p == nil:
		h.disks.Prefer(topic, partition, to)
		return kerr.ReplicaNotAvailable
	case session == nil || session.Incarnation() < 0:
		return kerr.ReplicaNotAvailable
	case p.lost() || to.Full() && p.disk.Load() != to || h.moveTo(p, to) != nil:
		return kerr.KafkaStorageError
	}
	return kerr.None
}

// LogDirs implements backend.Dirs.
func (h *Host) LogDirs(wanted func(string, int32) bool) []kmsg.DescribeLogDirsResponseDir {
	dirs := make([]kmsg.DescribeLogDirsResponseDir, len(h.disks.All()))
	for i, d := range h.disks.All() {
		dirs[i].Default()
		if dirs[i].Dir = d.Label(); d.Failure() != nil {
			dirs[i].ErrorCode = int16(kerr.KafkaStorageError)
		} else {
			dirs[i].TotalBytes, dirs[i].UsableBytes = d.Size()
		}
	}
	add := func(d *logdir.Dir, p *Replica, entry kmsg.DescribeLogDirsResponseDirTopicPartition) {
		dir := &dirs[slices.Index(h.disks.All(), d)]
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
	for _, m := range h.moves.all() { // before the directories are looked at, or one that ends meanwhile would seem cancelled
		moves[m.p] = m
	}
	all := slices.DeleteFunc(h.All(), func(p *Replica) bool { return !wanted(p.topic, p.key.Index) || p.disk.Load().Failure() != nil })
	slices.SortFunc(all, func(p, q *Replica) int {
		return cmp.Or(cmp.Compare(p.topic, q.topic), cmp.Compare(p.key.Index, q.key.Index))
	})
	for _, p := range all {
		d := p.disk.Load()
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
