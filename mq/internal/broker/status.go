package broker

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// ReplicaStatus is mq.ReplicaStatus.
type ReplicaStatus struct {
	Topic                           string
	Partition                       int32
	Leader                          int32
	LeaderEpoch                     int32
	ISR                             []int32
	LogStart, HighWatermark, LogEnd int64
	Checksum                        uint32
}

// checksumChunk is how much of a log is read at a time.
const checksumChunk = 1 << 20

// ReplicaError names the topic or the partition that could not be read.
type ReplicaError struct {
	Subject string
	Err     error
}

func (e *ReplicaError) Error() string { return e.Subject + ": " + e.Err.Error() }

func (e *ReplicaError) Unwrap() error { return e.Err }

// Replicas returns what the broker holds of a topic's partitions, ascending; of all topics if topic is empty. Errors: ErrClosed, a
// *ReplicaError.
func (b *Broker) Replicas(topic string) ([]ReplicaStatus, error) {
	if b.ctx.Err() != nil {
		return nil, kerr.ErrClosed
	}
	var out []ReplicaStatus
	for _, p := range b.host.partitions() {
		if topic != "" && p.topic != topic {
			continue
		}
		s, err := p.status()
		if err != nil {
			return nil, &ReplicaError{fmt.Sprintf("%s-%d", p.topic, p.key.Index), err}
		}
		out = append(out, s)
	}
	if topic != "" && len(out) == 0 {
		return nil, &ReplicaError{topic, fmt.Errorf("broker %d has no replica of it", b.cfg.BrokerID)}
	}
	slices.SortFunc(out, func(a, b ReplicaStatus) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return out, nil
}

// status describes the replica and sums up its log.
func (p *localReplica) status() (ReplicaStatus, error) {
	p.mu.Lock()
	role := p.mu.core.Role()
	state, _ := p.mu.core.State()
	hw, _ := p.mu.core.HighWatermark()
	isr := slices.Clone(state.ISR)
	p.mu.Unlock()
	s := ReplicaStatus{
		Topic: p.topic, Partition: p.key.Index, Leader: role.Leader, LeaderEpoch: role.Epoch, ISR: isr,
		LogStart: p.log.LogStart(), HighWatermark: hw, LogEnd: p.log.LEO(),
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	var buf []byte
	for next := s.LogStart; next < s.LogEnd; {
		var err error
		if buf, err = p.log.Read(buf[:0], next, checksumChunk, s.LogEnd); err != nil {
			return s, err
		}
		after, err := eachBatch(buf, next)
		if err != nil {
			return s, err
		}
		if after == next {
			break
		}
		s.Checksum = crc32.Update(s.Checksum, table, buf)
		next = after
	}
	return s, nil
}

// eachBatch walks over whole batches and returns the offset after them.
func eachBatch(buf []byte, from int64) (next int64, err error) {
	next = from
	for len(buf) > 0 {
		h, _, rest, err := batch.Cut(buf)
		if err != nil {
			return next, err
		}
		buf, next = rest, h.NextOffset()
	}
	return next, nil
}

// CompactionStats returns the progress of compaction.
func (b *Broker) CompactionStats() (stats CompactionStats) {
	b.host.compaction.with(func(s *CompactionStats) { stats = *s })
	return stats
}
