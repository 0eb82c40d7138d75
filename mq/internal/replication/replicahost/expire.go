package replicahost

import (
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// catchUpDelay is how long after its start a broker makes up for the checks that earlier processes did not live to see.
const catchUpDelay = 5 * time.Second

// expire forgets idle producers. Soon after the start it also checks the logs that are older than the check intervals:
// those begin anew with each process, which may not live that long.
func (h *Host) expire() {
	catchUp, check := time.NewTimer(catchUpDelay), time.NewTicker(h.cfg.ProducerIDExpirationCheckInterval)
	defer catchUp.Stop()
	defer check.Stop()
	for {
		select {
		case <-catchUp.C:
			h.saveLastAppends()
			h.expireSetAside()
			h.retain(h.olderThan(h.cfg.LogRetentionCheckInterval))
			h.expireProducers(h.olderThan(h.cfg.ProducerIDExpirationCheckInterval))
		case <-check.C:
			h.expireProducers(h.All())
		case <-h.ctx.Done():
			return
		}
	}
}

// olderThan returns the replicas whose logs have a batch that was appended at least so long ago. It includes the logs
// that cannot be opened, so that the caller reports them.
func (h *Host) olderThan(age time.Duration) []*Replica {
	before := h.cfg.Clock.Now() - age.Milliseconds()
	return slices.DeleteFunc(h.All(), func(p *Replica) bool {
		if h.ctx.Err() != nil {
			return true
		}
		old, err := p.log.AppendedBefore(before)
		return !old && err == nil
	})
}

func (h *Host) expireProducers(all []*Replica) {
	for _, p := range all {
		if h.ctx.Err() != nil {
			return
		}
		p.warnOfAges(p.log.ExpireProducers(h.cfg.Clock.Read().Safe, h.cfg.ProducerIDExpiration.Milliseconds()))
	}
}

// saveLastAppends makes the times of the last appends survive a kill, in the few logs that go by them.
func (h *Host) saveLastAppends() {
	for _, p := range h.All() {
		if h.ctx.Err() == nil && !p.dir.Load().Full() {
			p.warnOfAges(p.log.SaveLastAppend())
		}
	}
}

func (p *Replica) warnOfAges(err error) {
	if err != nil && !errors.Is(err, partition.ErrClosed) && p.log.Err() == nil && !p.reportDamage(err) {
		p.host.log.Warn("storing the time of appends failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	}
}
