package broker

import (
	"cmp"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// MoveReplica implements backend.Placement.
func (a *brokerAdmin) MoveReplica(topic string, partition int32, dir string) kerr.Code {
	h, img, dir := a.b.host, a.Image(), filepath.Clean(dir)
	i := slices.IndexFunc(h.disks.all, func(d *brokerDisk) bool { return d.label == dir })
	if i < 0 {
		return kerr.LogDirNotFound
	}
	to := h.disks.all[i]
	if to.failure() != nil {
		return kerr.KafkaStorageError
	}
	if img.Partition(topic, partition) == nil {
		if backend.CheckTopicName(topic) == "" {
			h.disks.prefer(topic, partition, to)
		}
		return kerr.UnknownTopicOrPartition
	}
	key, session := partitionKey{img.Topics[topic].ID, partition}, h.session()
	switch p := h.byKey(key); {
	case h.isBroken(key):
		return kerr.KafkaStorageError
	case p == nil:
		h.disks.prefer(topic, partition, to)
		return kerr.ReplicaNotAvailable
	case session == nil || session.incarnation() < 0:
		return kerr.ReplicaNotAvailable
	case p.lost() || to.full() && p.disk.Load() != to || h.moveTo(p, to) != nil:
		return kerr.KafkaStorageError
	}
	return kerr.None
}

// LogDirs implements backend.Placement.
func (a *brokerAdmin) LogDirs(wanted func(string, int32) bool) []kmsg.DescribeLogDirsResponseDir {
	h := a.b.host
	dirs := make([]kmsg.DescribeLogDirsResponseDir, len(h.disks.all))
	for i, d := range h.disks.all {
		dirs[i].Default()
		if dirs[i].Dir = d.label; d.failure() != nil {
			dirs[i].ErrorCode = int16(kerr.KafkaStorageError)
		} else if disk, _ := h.cfg.Storage(); disk == vfs.OS {
			dirs[i].TotalBytes, dirs[i].UsableBytes = volumeSize(d.dir)
		}
	}
	add := func(d *brokerDisk, p *localReplica, entry kmsg.DescribeLogDirsResponseDirTopicPartition) {
		dir := &dirs[slices.Index(h.disks.all, d)]
		if dir.ErrorCode != 0 {
			return
		}
		if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != p.topic {
			dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: p.topic})
		}
		t := &dir.Topics[len(dir.Topics)-1]
		entry.Partition = p.key.index
		t.Partitions = append(t.Partitions, entry)
	}
	moves := map[*localReplica]*dirMove{}
	for _, m := range h.moves.all() { // before the directories are looked at, or one that ends meanwhile would seem cancelled
		moves[m.p] = m
	}
	all := slices.DeleteFunc(h.partitions(), func(p *localReplica) bool { return !wanted(p.topic, p.key.index) || p.disk.Load().failure() != nil })
	slices.SortFunc(all, func(p, q *localReplica) int {
		return cmp.Or(cmp.Compare(p.topic, q.topic), cmp.Compare(p.key.index, q.key.index))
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
