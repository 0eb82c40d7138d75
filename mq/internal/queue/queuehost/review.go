package queuehost

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A fetch may wait for minutes, and its log wakes it only for new records. But it must also notice if its client loses
// the right to read, its group's settings change, or the broker stops leading. So the review goroutine compares each
// new metadata image with the last one, and wakes the fetches of the partitions concerned. A partition here is one
// group's state in one log.
//
//	what has changed                  which partitions are woken
//	the brokers or the ACLs           all
//	a group's configuration           that group's
//	a replica's role (Demoted)        those of its topic

// reviewPause is the shortest time between two reviews. It may delay a former leader's last save (handOver), for which
// the next leader waits twice as long.
const reviewPause = 50 * time.Millisecond

// Demoted tells the service that a replica of the topic is not the leader. It does not block.
func (s *Service) Demoted(topic zklayout.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.partitions) > 0 {
		s.mu.demoted[topic] = true
		s.reviewWork.Wake()
	}
}

// review wakes the fetches that wait while something other than their log changes: their group's settings, the rights
// of clients, or the broker's role. It runs until the service ends.
func (s *Service) review() {
	for before := s.cfg.Cluster.Image(); ; {
		select {
		case <-s.reviewWork.Woken():
		case <-s.ctx.Done():
			return
		}

		img := s.cfg.Cluster.Image()
		groups := map[string]bool{}
		for _, group := range img.ChangedGroups(before) {
			groups[group] = true
		}
		all := img.BrokersRevision() != before.BrokersRevision() || img.ACLs != before.ACLs || img.ACLsHidden != before.ACLsHidden
		var due []*partition

		s.mu.Lock()
		for key, p := range s.mu.partitions {
			if all || groups[key.group] || s.mu.demoted[key.Topic] {
				due = append(due, p)
			}
		}

		clear(s.mu.demoted)
		s.mu.Unlock()
		for _, p := range due {
			// alive is called for its effect: if the broker no longer leads, it ends the partition, which then saves
			// its state for the next leader. That must happen even if no fetch waits.
			p.alive()
			p.waitQueue.wakeAll()
			p.notifySweeper() // its duplicate window may have changed
		}

		before = img
		if retry.Sleep(s.ctx, reviewPause) != nil {
			return
		}
	}
}
