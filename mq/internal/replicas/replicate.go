package replicas

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/burst"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

const (
	// FetchVersion is the version of Fetch that brokers speak among themselves: topic ids, and the follower's incarnation.
	FetchVersion = 15
	// responseSlack is how much larger than what a fetch asks for its response may be.
	responseSlack = 4 << 20
	// syncWaitMax is how long a fetcher waits for its logs to be synced, so that they are fetched for together.
	syncWaitMax = 20 * time.Millisecond
	// fetchRetryPause is the pause after a fetch that failed, as a whole or for one partition. For a partition that fails again and again it
	// doubles, up to fetchRetryPauseMax.
	fetchRetryPause    = 20 * time.Millisecond
	fetchRetryPauseMax = 16 * fetchRetryPause
)

// fetchLoop is a fetcher as its own goroutine has it.
//
// It asks the leader about each partition once, and again when the answer has ended the question or the question is another one (KIP-227;
// package api has the leader's side). Leaders of the first releases keep no sessions: they are asked everything each time. A request that
// waits at the leader is cut short when there is something new to ask, by a second, empty one behind it.
type fetchLoop struct {
	*fetcher
	conn *peer.Conn
	// unwatch ends the watch that closes conn with the context.
	unwatch func() bool
	// session is the leader's name for the session on this connection, epoch the next request's number in it; 0 and 0: none yet, 0 and -1: it keeps none.
	session, epoch int32

	told      map[logdir.Key]*question // what the leader has been asked and has not answered
	untold    map[logdir.Key]*question // what it is to be asked, maybe instead of that
	forgotten map[logdir.Key]struct{}  // what it is to forget
	syncing   map[*Replica]struct{}    // would ask, were their logs synced
	paused    map[*Replica]*fetchPause
	retry     *time.Timer // runs while retrying
	retrying  bool
	retryAt   time.Time // when it ends
	syncWait  *time.Timer
	stirred   []stirredReplica // scratch
}

// question is what a partition asks.
type question struct {
	p   *Replica
	req replica.FetchRequest
	// state is the version of the partition's state that the replica knew. A follower that is not in sync any more has to ask again to get in.
	state int32
	// outside says that it was not in sync then.
	outside bool
}

// fetchPause keeps a partition from being asked about, in the leader epoch in which it failed.
type fetchPause struct {
	epoch int32
	fails int
	until time.Time
}

func newFetchLoop(f *fetcher) *fetchLoop {
	l := &fetchLoop{
		fetcher: f, told: map[logdir.Key]*question{}, untold: map[logdir.Key]*question{}, forgotten: map[logdir.Key]struct{}{},
		syncing: map[*Replica]struct{}{}, paused: map[*Replica]*fetchPause{}, retry: time.NewTimer(time.Hour), syncWait: time.NewTimer(time.Hour),
	}
	l.retry.Stop()
	l.syncWait.Stop()
	return l
}

// run fetches until ctx ends.
func (f *fetchLoop) run(ctx context.Context) {
	defer f.disconnect()
	defer f.retry.Stop()
	for ctx.Err() == nil {
		f.look()
		if len(f.syncing) > 0 {
			f.waitSynced(ctx)
		}
		if len(f.told)+len(f.untold) == 0 {
			f.await(ctx, nil)
			continue
		}
		if err := f.fetch(ctx); err != nil {
			if ctx.Err() == nil {
				f.host.log.Debug("fetching from a leader failed", "leader", f.leader, "err", err)
			}
			f.disconnect()
			_ = retry.Sleep(ctx, fetchRetryPause)
		}
	}
}

// await waits until a partition may have something new to ask; false: ctx has ended, or the time is over.
func (f *fetchLoop) await(ctx context.Context, over <-chan time.Time) bool {
	select {
	case <-f.wake:
	case <-f.retry.C:
		f.resume()
	case <-over:
		return false
	case <-ctx.Done():
		return false
	}
	return true
}

// waitSynced gives logs a moment to be synced.
func (f *fetchLoop) waitSynced(ctx context.Context) {
	f.syncWait.Reset(syncWaitMax)
	defer f.syncWait.Stop()
	for len(f.syncing) > 0 && f.await(ctx, f.syncWait.C) {
		f.look()
	}
}

// look looks at the partitions that were stirred.
func (f *fetchLoop) look() {
	f.stirred = f.takeStirred(f.stirred[:0])
	for _, s := range f.stirred {
		f.lookAt(s.p, s.copied)
	}
	clear(f.stirred)
}

// lookAt finds out what a partition asks now.
func (f *fetchLoop) lookAt(p *Replica, copied bool) {
	f.looked.Add(1)
	p.mu.Lock()
	req, ok := p.mu.core.NextFetch()
	end, synced := p.mu.core.LogEnd()
	known, state := p.mu.core.State()
	outside := !slices.Contains(known.ISR, f.host.self)
	settled, verified := !p.mu.closed && p.mu.role == nil, p.mu.core.Verified()
	p.mu.Unlock()
	delete(f.syncing, p)
	if w := f.paused[p]; w != nil && (!copied || ok && w.epoch != req.LeaderEpoch) {
		delete(f.paused, p)
	}
	old := f.untold[p.key]
	if old == nil {
		old = f.told[p.key]
	}
	switch {
	case !copied || !settled || !ok || req.Leader != f.leader:
		if copied && settled && !ok && synced < end {
			f.syncing[p] = struct{}{}
		}
		if old != nil && old.p == p {
			f.drop(p.key)
		}
	case f.paused[p] != nil && !f.paused[p].until.IsZero():
	case old == nil && outside && f.host.taking.spend(p, 0):
		f.pauseAt(p, req.LeaderEpoch)
	case old == nil || old.p != p || old.req != req || old.state != state:
		f.untold[p.key] = &question{p, req, state, outside}
		delete(f.forgotten, p.key)
		if !verified && f.session != 0 {
			// The replica needs a response even if the leader has nothing new. A leader sends one for a partition that
			// is new to the session, and forgets partitions before it adds any.
			f.forgotten[p.key] = struct{}{}
		}
	}
}

// drop takes a question back.
func (f *fetchLoop) drop(key logdir.Key) {
	if f.told[key] != nil && f.session != 0 {
		f.forgotten[key] = struct{}{}
	}
	delete(f.told, key)
	delete(f.untold, key)
}

// pauseAt keeps a partition that failed from being asked about for a moment.
func (f *fetchLoop) pauseAt(p *Replica, epoch int32) {
	w := f.paused[p]
	if w == nil || w.epoch != epoch {
		w = &fetchPause{epoch: epoch}
		f.paused[p] = w
	}
	w.fails++
	w.until = time.Now().Add(retry.Backoff{First: fetchRetryPause, Max: fetchRetryPauseMax}.Delay(w.fails))
	f.retryLater()
}

func (f *fetchLoop) retryLater() {
	if !f.retrying {
		f.retrying, f.retryAt = true, time.Now().Add(fetchRetryPause)
		f.retry.Reset(fetchRetryPause)
	}
}

// resume ends the pauses that are over.
func (f *fetchLoop) resume() {
	now, left := time.Now(), false
	f.retrying = false
	for p, w := range f.paused {
		switch {
		case w.until.IsZero():
		case now.Before(w.until):
			left = true
		default:
			w.until = time.Time{}
			f.stir(p)
		}
	}
	if left {
		f.retryLater()
	}
}

// connect makes sure that there is a connection.
func (f *fetchLoop) connect(ctx context.Context) error {
	if f.conn != nil {
		return nil
	}
	// The first batch comes whole, and a topic may allow as large ones as requests can be.
	bytesMax := int(f.host.cfg.ReplicaFetchResponseBytesMax) + int(f.host.cfg.SocketRequestBytesMax) + responseSlack
	c, err := f.host.dialer.DialBroker(ctx, f.host.view.Image(), f.leader, "vivarium-replica", bytesMax)
	if err != nil {
		return err
	}
	f.conn, f.unwatch = c, context.AfterFunc(ctx, c.Close)
	return nil
}

func (f *fetchLoop) disconnect() {
	if f.conn == nil {
		return
	}
	f.unwatch()
	f.conn.Close()
	f.conn, f.session, f.epoch = nil, 0, 0
	clear(f.forgotten)
	f.askAgain()
}

// askAgain has the leader asked everything anew.
func (f *fetchLoop) askAgain() {
	for key, q := range f.told {
		if f.untold[key] == nil {
			f.untold[key] = q
		}
	}
	clear(f.told)
}

// fetch sends one request and takes its answer.
func (f *fetchLoop) fetch(ctx context.Context) error {
	if err := f.connect(ctx); err != nil {
		return err
	}
	c := f.conn
	req := f.request()
	// A dead leader whose connection hangs is noticed by this deadline.
	deadline := time.Now().Add(2*f.host.cfg.ReplicaFetchWaitMax + peer.DialTimeout)
	_ = c.Net.SetReadDeadline(deadline)
	if err := c.Send(req); err != nil {
		return err
	}
	corr := c.LastSent()
	cut, err := f.awaitOrCut(deadline)
	if err != nil {
		return err
	}
	_ = c.Net.SetReadDeadline(deadline)
	resp, err := c.Receive(req, corr)
	if err == nil {
		err = f.take(resp.(*kmsg.FetchResponse))
	}
	if err == nil && cut != nil {
		_, err = c.Receive(cut, c.LastSent())
	}
	return err
}

// awaitOrCut waits for the answer to begin. If there is something new to ask, it has the leader answer at once, and returns by what.
func (f *fetchLoop) awaitOrCut(deadline time.Time) (cut kmsg.Request, err error) {
	for len(f.untold) == 0 {
		until := deadline
		if f.retrying && f.retryAt.Before(until) {
			until = f.retryAt
		}
		err := f.listen(f.conn, until)
		if e, ok := errors.AsType[net.Error](err); !ok || !e.Timeout() || !time.Now().Before(deadline) {
			return nil, err
		}
		if f.retrying && !time.Now().Before(f.retryAt) {
			f.retry.Stop()
			f.resume()
		}
		f.look()
	}
	cut = kmsg.NewPtrApiVersionsRequest()
	return cut, f.conn.Send(cut)
}

// request is the Fetch for what the leader does not know yet, and tells it.
func (f *fetchLoop) request() *kmsg.FetchRequest {
	cfg := f.host.cfg
	req := kmsg.NewPtrFetchRequest()
	req.SetVersion(FetchVersion)
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(cfg.ReplicaFetchWaitMax.Milliseconds()), 1, cfg.ReplicaFetchResponseBytesMax
	req.ReplicaState.ID, req.ReplicaState.Epoch = f.host.self, -1
	req.SessionID, req.SessionEpoch = f.session, f.epoch
	for _, q := range f.untold {
		req.ReplicaState.Epoch = max(req.ReplicaState.Epoch, q.req.Incarnation) // what asks for a former one is about to ask anew
	}
	topics := map[layout.ID]int{}
	for key, q := range f.untold {
		i, ok := topics[key.Topic]
		if !ok {
			i = len(req.Topics)
			topics[key.Topic] = i
			t := kmsg.NewFetchRequestTopic()
			t.TopicID = key.Topic
			req.Topics = append(req.Topics, t)
		}
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.Partition, rp.CurrentLeaderEpoch, rp.FetchOffset = key.Index, q.req.LeaderEpoch, q.req.Offset
		rp.LastFetchedEpoch, rp.LogStartOffset, rp.PartitionMaxBytes = q.req.LastEpoch, q.req.LogStart, cfg.ReplicaFetchBytesMax
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
		f.told[key] = q
	}
	for key := range f.forgotten {
		t := kmsg.NewFetchRequestForgottenTopic()
		t.TopicID, t.Partitions = key.Topic, []int32{key.Index}
		req.ForgottenTopics = append(req.ForgottenTopics, t)
	}
	clear(f.untold)
	clear(f.forgotten)
	return req
}

// take hands each partition its part of the answer.
func (f *fetchLoop) take(resp *kmsg.FetchResponse) error {
	if resp.ErrorCode != 0 {
		return fmt.Errorf("the leader answers with error %d", resp.ErrorCode)
	}
	switch {
	case resp.SessionID != 0:
		f.session = resp.SessionID
		f.epoch++
	case f.epoch == 0:
		f.epoch = -1
	}
	// With records of one partition, the fetcher has nothing to do but wait for their sync, and makes it itself; unless a disk that
	// hangs would then hold up the partitions of another.
	syncNow := f.warm(resp) == 1 && len(f.host.cfg.ExtraDataDirs) == 0
	for i := range resp.Topics {
		t := &resp.Topics[i]
		for j := range t.Partitions {
			rp := &t.Partitions[j]
			key := logdir.Key{Topic: t.TopicID, Index: rp.Partition}
			if q := f.told[key]; q != nil {
				f.takePartition(q, rp, syncNow)
			}
		}
	}
	if f.session == 0 {
		f.askAgain()
	}
	return nil
}

// warm prepares, side by side, the logs that need new files for the records of an answer. It returns how many partitions get records.
func (f *fetchLoop) warm(resp *kmsg.FetchResponse) (fed int) {
	var cold burst.Group
	for i := range resp.Topics {
		t := &resp.Topics[i]
		for j := range t.Partitions {
			index, size := t.Partitions[j].Partition, len(t.Partitions[j].RecordBatches)
			fed += min(size, 1)
			if q := f.told[logdir.Key{Topic: t.TopicID, Index: index}]; q != nil && size > 0 && q.p.log.Cold(size) {
				cold.Go(func() { q.p.log.Warm(size) })
			}
		}
	}
	cold.Wait()
	return fed
}

func (f *fetchLoop) takePartition(q *question, rp *kmsg.FetchResponseTopicPartition, syncNow bool) {
	if backend.EndsFetch(rp) {
		delete(f.told, q.p.key) // asked anew when it has been looked at
		f.stir(q.p)
	}
	if q.outside {
		f.host.taking.spend(q.p, len(rp.RecordBatches))
	}
	if q.p.takeFetched(q.req, rp, syncNow) {
		f.pauseAt(q.p, q.req.LeaderEpoch)
	} else if f.paused[q.p] != nil && rp.ErrorCode == 0 {
		delete(f.paused, q.p)
	}
}
