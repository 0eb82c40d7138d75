package queuehost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
)

// A full disk stays full until somebody acts, and two habits of a mover suit only brief faults (R49):
//
//   - It appends refused messages to its own log again, each second. On a full disk that would use up the reserve that
//     receivers need.
//   - After a minute it gives up the id of a batch in doubt. A leader whose followers are full has appended that batch,
//     and would append another copy each minute.

const (
	// restPeriod is how often a resting mover looks for free space, in milliseconds.
	restPeriod = 1000
	// doubtBytesMax is how much a log may grow behind a batch that stays in doubt because its target's disk is full.
	doubtBytesMax = 4 << 20
)

// restsForSpace reports whether the mover must begin no round: a target refuses messages, and the mover's own log has
// no space to take them back.
func (m *mover) restsForSpace() bool {
	return m.failing.any() && m.log.WhyFull(backend.AcksOwn) != ""
}

// keepDoubtForSpace lets batches in doubt keep their ids while a disk is full, unless the log grows too much behind
// them. The log of a mover that rests takes no messages.
func (m *mover) keepDoubtForSpace(rests bool) {
	if !m.outbox.InDoubt() {
		m.bytesInDoubt = 0
		return
	}
	m.outbox.RenewDoubt(m.s.cfg.Clock.Steady(), func(target delay.Target) bool {
		return rests || (m.bytesInDoubt < doubtBytesMax && m.isOnFullDisk(target))
	})
}

// isOnFullDisk reports whether the broker of one of a target's replicas reports a full disk.
func (m *mover) isOnFullDisk(target delay.Target) bool {
	img := m.s.cfg.Cluster.Image()
	t := img.Topics.Get(target.Topic)
	if t == nil || len(t.Partitions) == 0 {
		return false
	}
	index := target.Partition % int32(len(t.Partitions)) // as in appendBatch
	return slices.ContainsFunc(t.Partitions[index].Replicas, func(broker int32) bool { return img.Diagnosis.Full(broker, t.ID, index) })
}
