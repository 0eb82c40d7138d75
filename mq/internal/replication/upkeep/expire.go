package upkeep

import (
	"slices"
	"time"
)

// catchUpDelay is how long after its start a broker makes up for the checks that earlier processes have missed.
const catchUpDelay = 5 * time.Second

// expire forgets idle producers, once in each check interval. A process that is restarted more often than that would
// never reach a check, and the same holds for retention. So soon after the start, expire applies both to the logs that
// are older than their check intervals.
func (s *Scheduler) expire() {
	catchUp := time.NewTimer(catchUpDelay)
	check := time.NewTicker(s.cfg.Broker.ProducerIDExpirationCheckInterval)
	defer catchUp.Stop()
	defer check.Stop()
	for {
		select {
		case <-catchUp.C:
			s.saveLastAppends()
			s.expireSetAside()
			s.retain(s.olderThan(s.cfg.Broker.LogRetentionCheckInterval))
			s.expireProducers(s.olderThan(s.cfg.Broker.ProducerIDExpirationCheckInterval))
		case <-check.C:
			s.expireProducers(s.cfg.Replicas())
		case <-s.ctx.Done():
			return
		}
	}
}

// olderThan returns the replicas whose logs have a batch that was appended at least so long ago. It includes the logs
// that cannot be opened, so that the caller reports them.
func (s *Scheduler) olderThan(age time.Duration) []*Replica {
	before := s.cfg.Broker.Clock.Now() - age.Milliseconds()
	return slices.DeleteFunc(s.cfg.Replicas(), func(p *Replica) bool {
		if s.ctx.Err() != nil {
			return true
		}
		old, err := p.Log.Retention.AppendedBefore(before)
		return !old && err == nil
	})
}

func (s *Scheduler) expireProducers(all []*Replica) {
	for _, p := range all {
		if s.ctx.Err() != nil {
			return
		}
		s.reportAppendTimeError(p, p.Log.ProducerExpiry.Expire(s.cfg.Broker.Clock.Read().Safe, s.cfg.Broker.ProducerIDExpiration.Milliseconds()))
	}
}

// saveLastAppends stores the time of the last append in the few logs whose retention or compaction depends on it.
func (s *Scheduler) saveLastAppends() {
	for _, p := range s.cfg.Replicas() {
		if s.ctx.Err() == nil && !p.Dir().Full() {
			s.reportAppendTimeError(p, p.Log.Retention.SaveLastAppend())
		}
	}
}

func (s *Scheduler) reportAppendTimeError(p *Replica, err error) {
	if p.isNewError(err) && !p.ReportDamage(err) {
		s.log.Warn("storing the time of appends failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
	}
}
