package broker

import (
	"cmp"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
)

// MoveReplica implements backend.Placement.
func (a *brokerAdmin) MoveReplica(topic string, partition int32, dir string) kerr.Code {
	h, img, dir := a.b.host, a.Image(), filepath.Clean(dir)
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
	key, session := logdir.Key{Topic: img.Topics[topic].ID, Index: partition}, h.session()
	switch p := h.byKey(key); {
	case h.isBroken(key):
		return kerr.KafkaStorageError
	case p == nil:
		h.disks.Prefer(topic, partition, to)
		return kerr.ReplicaNotAvailable
	case session == nil || session.incarnation() < 0:
		return kerr.ReplicaNotAvailable
	case p.lost() || to.Full() && p.disk.Load() != to || h.moveTo(p, to) != nil:
		return kerr.KafkaStorageError
	}
	return kerr.None
}

// LogDirs implements backend.Placement.
func (a *brokerAdmin) LogDirs(wanted func(string, int32) bool) []kmsg.DescribeLogDirsResponseDir {
	h := a.b.host
	dirs := make([]kmsg.DescribeLogDirsResponseDir, len(h.disks.All()))
	for i, d := range h.disks.All() {
		dirs[i].Default()
		if dirs[i].Dir = d.Label(); d.Failure() != nil {
			dirs[i].ErrorCode = int16(kerr.KafkaStorageError)
		} else {
			dirs[i].TotalBytes, dirs[i].UsableBytes = d.Size()
		}
	}
	add := func(d *logdir.Dir, p *localReplica, entry kmsg.DescribeLogDirsResponseDirTopicPartition) {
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
	moves := map[*localReplica]*dirMove{}
	for _, m := range h.moves.all() { // before the directories are looked at, or one that ends meanwhile would seem cancelled
		moves[m.p] = m
	}
	all := slices.DeleteFunc(h.partitions(), func(p *localReplica) bool { return !wanted(p.topic, p.key.Index) || p.disk.Load().Failure() != nil })
	slices.SortFunc(all, func(p, q *localReplica) int {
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

func (p *localReplica) lag() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Lag()
}
