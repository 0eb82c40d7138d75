package queuehost

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Send times (sweep_ids.go) let one tenant's yearly reminder keep all jobs with ids that were sent around it. So once a
// day, a queue that still has old ids searches for the messages that have those very ids (sharepartition/id_search.go).
// A search has its own goroutine, and a broker runs one at a time. One that fails frees nothing.

const (
	// The pauses after the start of a search, and after one that has failed, in milliseconds.
	idSearchPeriod, idSearchRetry = 24 * 3_600_000, 5 * 60_000
	// oldIDMillis is how long after its window an id counts as old. Most are forgotten sooner, without a search.
	oldIDMillis = 60_000
	// idsPerQuery bounds share.IDQuery.Hashes.
	idsPerQuery = 20_000
	// A query shares its connection with the saves of queues. So a leader of delayed messages reads for only
	// idQueryTime, and the search asks again after idQueryPause, up to idQueryAttemptsMax times.
	idQueryTime, idQueryPause = 50 * time.Millisecond, 200 * time.Millisecond
	idQueryAttemptsMax        = 300
)

// idSearches is what a watch knows of its queue's searches.
type idSearches struct {
	nextAt  int64                             // on the steady clock
	running chan *sharepartition.Unrepeatable // gets the result, or nil after a failure; nil if no search runs
	last    sharepartition.Unrepeatable
	isNew   bool // publishIDNeeds has yet to use last
}

// searchIDs takes the result of a search that has ended, or begins one that is due. sentFrom is as in BeginIDSearch.
func (w *watch) searchIDs(img *metadata.Image, p *partition, sentFrom int64) {
	searches := &w.idSearches
	steady := w.s.cfg.Clock.Steady()
	select {
	case result := <-searches.running:
		searches.running = nil
		if result == nil {
			searches.nextAt = steady + idSearchRetry
			return
		}
		searches.last = *result
		searches.isNew = true
	default:
	}
	if searches.running != nil || steady < searches.nextAt || !img.AllHave(release.WaitingIDs) {
		return
	}

	p.mu.Lock()
	search := p.mu.core.BeginIDSearch(sentFrom - oldIDMillis)
	p.mu.Unlock()
	if search == nil {
		searches.nextAt = steady + idNeedsPeriod
		return
	}
	searches.nextAt = steady + idSearchPeriod
	results := make(chan *sharepartition.Unrepeatable, 1)
	searches.running = results
	s, l := w.s, &ledPartition{Part: w.Part, topic: w.topic.Name, log: w.log, epoch: w.epoch}
	s.wg.Go(func() { results <- s.runIDSearch(l, search) })
}

// runIDSearch takes the search's steps 2 and 3. It returns nil if either fails.
func (s *Service) runIDSearch(l *ledPartition, search *sharepartition.IDSearch) *sharepartition.Unrepeatable {
	select {
	case s.idSearchTurn <- struct{}{}:
		defer func() { <-s.idSearchTurn }()
	case <-s.ctx.Done():
		return nil
	}

	for hashes := range slices.Chunk(search.Unmet(), idsPerQuery) {
		waiting, complete := s.queryWaitingIDs(&share.IDQuery{Topic: l.topic, Hashes: hashes})
		if !complete {
			return nil
		}
		for _, hash := range waiting {
			search.NoteWaiting(hash)
		}
	}

	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	if !l.extendToLogEnd(ctx) {
		return nil
	}
	for readTo := search.From(); readTo < l.end; {
		before := readTo
		code := l.scan(readTo, time.Now().Add(changeTime), func(pg *share.Page) bool {
			for i := range pg.Records {
				search.NoteRecord(&pg.Records[i])
			}
			readTo = pg.To
			return true
		})
		if code != kerr.None || readTo == before || s.ctx.Err() != nil {
			return nil
		}
	}
	return new(search.Result())
}

// queryWaitingIDs returns the ids that wait among those of a query, and whether every partition of delay.Topic has
// responded.
func (s *Service) queryWaitingIDs(q *share.IDQuery) (waiting []uint64, complete bool) {
	all := share.NewNeeds()
	for range idQueryAttemptsMax {
		img := s.cfg.Cluster.Image()
		all.Add(s.queryCluster(s.ctx, img, &share.NeedsQuery{IDs: q}))
		all.WaitingIDs = slices.Compact(slices.Sorted(slices.Values(all.WaitingIDs)))
		if allResponded(img, all, delay.Topic) {
			return all.WaitingIDs, true
		}
		if retry.Sleep(s.ctx, idQueryPause) != nil {
			break
		}
	}
	return nil, false
}

// extendToLogEnd waits until all records that the log has now are replicated, and moves l.end past them. It returns
// false if ctx ends first.
func (l *ledPartition) extendToLogEnd(ctx context.Context) bool {
	end := logEnd(l.log, l.epoch)
	for end.Code == kerr.None && l.extend() == kerr.None {
		if l.end >= end.Offset {
			return true
		}
		if retry.Sleep(ctx, retryPause) != nil {
			break
		}
	}
	return false
}

// addWaitingIDs adds to n the ids of a query that wait in the partitions of delay.Topic which this broker leads. It
// lists a partition in n.Covered only if it has seen all its messages.
//
// It counts as a queue of its own in the delayIndex, for which no message is hidden.
func (s *Service) addWaitingIDs(img *metadata.Image, query *share.IDQuery, n *share.Needs) {
	ctx, cancel := context.WithTimeout(s.ctx, 2*idQueryTime)
	defer cancel()
	defer s.sweepWork.Wake() // it prunes the caches
	deadline := time.Now().Add(idQueryTime)
	q := &managedQueue{
		Queue: &queueadmin.Queue{Topics: []string{query.Topic}}, name: "\x00" + query.Topic,
		settings: []*share.Settings{{}}, topicIDs: [][16]byte{{}}, cacheable: true,
	}

	logs, _ := s.ledPartitions(img, delay.Topic, readUncommitted)
	for _, l := range logs {
		if !l.extendToLogEnd(ctx) {
			continue
		}
		isComplete := s.withDelayList(ctx, l, q, deadline, func(x *delayIndex) {
			for e := range x.waiting(l, q, l.start) {
				if _, isAsked := slices.BinarySearch(query.Hashes, uint64(e.id)); isAsked {
					n.WaitingIDs = append(n.WaitingIDs, uint64(e.id))
				}
			}
		})
		// If the log was trimmed meanwhile, the list may have missed a message that has moved beyond l.end.
		start := logStart(l.log, l.epoch)
		if isComplete && start.Code == kerr.None && start.Offset == l.start {
			n.Covered[delay.Topic] = append(n.Covered[delay.Topic], l.Index)
		}
	}
	n.WaitingIDs = slices.Compact(slices.Sorted(slices.Values(n.WaitingIDs)))
}
