package replicahost

import (
	"cmp"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// This file serves AlterReplicaLogDirs and DescribeLogDirs. A move copies a replica to another data directory of the
// same broker. Until the move ends, the copy is listed as Kafka's future replica.

// ResumeMoves restarts the moves that the last process did not finish.
func (h *Host) ResumeMoves() { h.moves.resume() }

// MoveReplica implements backend.Dirs. If the broker has no such replica yet, the request fails, but the broker
// remembers the directory and creates the replica there.
func (h *Host) MoveReplica(topic string, partition int32, dir string) kerr.Code {
	img := h.view.Image()
	dir = filepath.Clean(dir)
	i := slices.IndexFunc(h.dirs.All(), func(d *logdir.Dir) bool { return d.Label() == dir })
	if i < 0 {
		return kerr.LogDirNotFound
	}
	to := h.dirs.All()[i]
	if to.Failure() != nil {
		return kerr.KafkaStorageError
	}

	if img.Partition(topic, partition) == nil {
		if topicname.Check(topic) == "" { // the name is valid, so the topic may be created later
			h.dirs.Prefer(topic, partition, to)
		}
		return kerr.UnknownTopicOrPartition
	}

	key := logdir.Key{Topic: img.Topics.Get(topic).ID, Index: partition}
	p := h.ByKey(key)
	switch {
	case h.replicas.cannotOpen(key):
		return kerr.KafkaStorageError
	case p == nil:
		h.dirs.Prefer(topic, partition, to)
		return kerr.ReplicaNotAvailable
	case h.registeredSession() == nil: // the broker is not registered in ZooKeeper now
		return kerr.ReplicaNotAvailable
	case p.failed() || h.repairs.Pending(key):
		return kerr.KafkaStorageError
	case to.Full() && p.dir.Load() != to: // naming the replica's own directory only cancels a move
		return kerr.KafkaStorageError
	}
	if err := h.moves.moveTo(p, to); err != nil {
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

	// add lists a replica under a directory. Replicas must come sorted by topic.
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
			lag := p.log.LEO() - max(m.copyEnd.Load(), p.log.LogStart())
			add(m.to, p, kmsg.DescribeLogDirsResponseDirTopicPartition{Size: m.copyBytes.Load(), OffsetLag: max(lag, 0), IsFuture: true})
		}
	}
	return dirs
}
