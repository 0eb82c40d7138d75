package upkeep

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// catchUpDelay is how long after its start a broker makes up for the checks that earlier processes have missed.
const catchUpDelay = 5 * time.Second

// expire is the goroutine that makes the logs forget idle producers, once in each ProducerIDExpirationCheckInterval.
//
// It also catches up once, soon after the start. A program that runs for a minute at a time never reaches a check that
// is due every five, and would keep its data for ever. So expire applies retention and the expiry of producers to the
// logs that are old enough to have missed a check.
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
			wake.Up(s.space.wake)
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

// expireProducers makes some logs forget the producers that have been idle for ProducerIDExpiration. It goes by the
// clock's Safe date, which lags after a forward jump, so that a wrong clock does not expire them early. To measure
// idleness a log stores the times of its appends, and that write may fail.
func (s *Scheduler) expireProducers(all []*Replica) {
	for _, p := range all {
		if s.ctx.Err() != nil {
			return
		}
		s.reportAppendTimeError(p, p.Log.ProducerExpiry.Expire(s.cfg.Broker.Clock.Read().Safe, s.cfg.Broker.ProducerIDExpiration.Milliseconds()))
	}
}

// saveLastAppends stores the time of the last append in the few logs whose retention or compaction depends on it.
// Otherwise each restart after a kill would date their newest batches to that restart, and they would never age.
func (s *Scheduler) saveLastAppends() {
	for _, p := range s.cfg.Replicas() {
		if s.ctx.Err() == nil && !p.Dir().Full() {
			s.reportAppendTimeError(p, p.Log.Retention.SaveLastAppend())
		}
	}
}

// reportAppendTimeError reports damaged files for repair, and logs any other error. It ignores nil, and the errors of a
// log that is closed or has already failed.
func (s *Scheduler) reportAppendTimeError(p *Replica, err error) {
	if p.isNewError(err) && !p.ReportDamage(err) {
		s.log.Warn("storing the time of appends failed", "topic", p.Topic, "partition", p.Key.Index, "err", err)
	}
}
