//go:build integration

package model_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// This file has the model of a group that feeds a database, with batches, stored positions or both. While records keep
// coming, a seed chooses what happens to the members and to the database. Some records are invalid, and some lie in
// aborted transactions. The model promises:
//
//  1. The database gets each partition's valid records in order and without a gap, up to the last one.
//  2. With stored positions it holds each once, even if it is restored, or a removed member writes late.
//  3. Without them, a partition goes back only for a kill, a lost response or a reset. After a reset it does go back.
//  4. Exactly the invalid records are dead-lettered.
//
//	go test -tags integration ./mq/internal/tests/model -run 'TestSinks$' -seeds 1-1000

const sinkPartitions = 3

// sinkEvent is something that happens to a running group.
type sinkEvent string

const (
	memberJoins    sinkEvent = "join"
	memberStops    sinkEvent = "stop"
	memberIsKilled sinkEvent = "kill" // with stored positions, it goes on writing
	databaseIsAway sinkEvent = "outage"
	responseIsLost sinkEvent = "lost response"
	historyRepeats sinkEvent = "reset" // ResetGroup, or with stored positions a restore of the database
)

var sinkEvents = []sinkEvent{memberJoins, memberJoins, memberStops, memberIsKilled, databaseIsAway, responseIsLost, historyRepeats}

// sinkPlan is what a seed chooses.
type sinkPlan struct {
	storesPositions bool
	batchRecordsMax int // 0: Handle
	protocol        mq.GroupProtocol
	events          []sinkEvent
}

func generateSinkPlan(rng *rand.Rand) sinkPlan {
	plan := sinkPlan{
		storesPositions: rng.IntN(2) == 0,
		batchRecordsMax: []int{0, 2, 7, 500}[rng.IntN(4)],
		protocol:        []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer}[rng.IntN(2)],
	}
	for range 8 {
		plan.events = append(plan.events, sinkEvents[rng.IntN(len(sinkEvents))])
	}
	return plan
}

// sinkFact is a write of a record, or something that explains a repeat.
type sinkFact struct {
	event  sinkEvent // empty for a write
	offset int64     // of the write, or where a reset continues
}

// sinkContents is what a backup of the database has.
type sinkContents struct {
	facts     [sinkPartitions][]sinkFact
	positions map[string]string
}

func (c sinkContents) clone() sinkContents {
	for i := range c.facts {
		c.facts[i] = slices.Clone(c.facts[i])
	}
	c.positions = maps.Clone(c.positions)
	return c
}

// checkSink returns the first of a partition's facts that the promises forbid, or nil. It never calls the product.
// valid has the offsets of the valid records.
func checkSink(facts []sinkFact, valid []int64) error {
	next := 0          // in valid
	repeats := 0       // that the events explain
	owed := len(valid) // a reset has asked for the records from here on, and none of them has been written since
	for _, fact := range facts {
		at, isValid := slices.BinarySearch(valid, fact.offset)
		if fact.event == historyRepeats {
			owed = min(owed, at)
		}
		if fact.event != "" {
			repeats++
			continue
		}

		if at < next {
			repeats--
		}
		switch {
		case !isValid:
			return fmt.Errorf("offset %d is written, and is invalid or aborted", fact.offset)
		case at > next:
			return fmt.Errorf("offset %d is written where %d is next", fact.offset, valid[next])
		case repeats < 0:
			return fmt.Errorf("offset %d is repeated without a reason", fact.offset)
		case at == owed:
			owed = len(valid)
		}
		next = at + 1
	}
	if missing := min(next, owed); missing < len(valid) {
		return fmt.Errorf("offset %d is missing at the end", valid[missing])
	}
	return nil
}

// sinkDatabase is the world's database.
type sinkDatabase struct {
	mu            sync.Mutex
	awayUntil     time.Time
	losesResponse bool
	sinkContents
}

var errSinkFault = errors.New("the database has failed")

func (db *sinkDatabase) with(fn func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	fn()
}

func (db *sinkDatabase) position(_ context.Context, key string) (string, error) {
	db.mu.Lock()
	position, isAway := db.positions[key], time.Now().Before(db.awayUntil)
	db.mu.Unlock()
	testwait.Sleep(150 * time.Millisecond) // so that the result may be out of date
	if isAway {
		return "", errSinkFault
	}
	return position, nil
}

// commit is one transaction. The zero update stores no position.
func (db *sinkDatabase) commit(update mq.PositionUpdate, batch []*mq.Record) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	if time.Now().Before(db.awayUntil) || db.positions[update.Key] != update.Old {
		return errSinkFault
	}
	db.positions[update.Key] = update.New
	facts := &db.facts[batch[0].Partition]
	for _, r := range batch {
		*facts = append(*facts, sinkFact{offset: r.Offset})
	}

	if !db.losesResponse {
		return nil
	}
	db.losesResponse = false
	if update.Key == "" {
		*facts = append(*facts, sinkFact{event: responseIsLost})
	}
	return errSinkFault
}

// sinkMember is a process of the group.
type sinkMember struct {
	host   string
	client *mq.Client
	killed chan struct{}
}

// sinkWorld runs one plan.
type sinkWorld struct {
	*testing.T
	sinkPlan
	rng     *rand.Rand
	cluster *mqtest.Cluster
	admin   *mq.Client
	db      sinkDatabase
	backup  sinkContents
	members []*sinkMember
	started int
	isSlow  atomic.Bool // the writes that begin now take long
}

// store is the handler. It ignores its context, as a write that is under way does.
func (w *sinkWorld) store(ctx context.Context, m *sinkMember, batch []*mq.Record) (err error) {
	if slices.ContainsFunc(batch, func(r *mq.Record) bool { return string(r.Value) == "invalid" }) {
		return mq.Reject(nil)
	}
	var update mq.PositionUpdate
	if w.storesPositions {
		update, err = mq.Checkpoint(ctx)
	}
	if err != nil {
		return err
	}

	work := 80 * time.Millisecond
	if w.isSlow.Load() {
		work = 5 * time.Second // half a session
	}
	select {
	case <-time.After(work):
	case <-m.killed:
		if !w.storesPositions {
			return errSinkFault
		}
		testwait.Sleep(15 * time.Second) // by when another member has the partition
	}
	return w.db.commit(update, batch)
}

func (w *sinkWorld) join() {
	w.started++
	m := &sinkMember{host: fmt.Sprint("member-", w.started), killed: make(chan struct{})}
	var err error
	m.client, err = w.cluster.ConnectWith(w.Context(), mq.ClientConfig{Network: w.cluster.Network.Host(m.host), Logger: slog.New(slog.DiscardHandler)})
	require.NoError(w, err)
	cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: w.protocol}
	if w.storesPositions {
		cfg.LoadPosition = w.db.position
	}
	consumer, err := m.client.NewConsumer(cfg)
	require.NoError(w, err)

	retries := mq.HandleConfig{DeadLetters: "dead", DeliveriesMax: -1, BatchRecordsMax: w.batchRecordsMax}
	m.client.Go(func(ctx context.Context) error {
		if w.batchRecordsMax == 0 {
			return consumer.Handle(ctx, retries, func(ctx context.Context, r *mq.Record) error { return w.store(ctx, m, []*mq.Record{r}) })
		}
		return consumer.HandleBatch(ctx, retries, func(ctx context.Context, batch []*mq.Record) error { return w.store(ctx, m, batch) })
	})
	w.members = append(w.members, m)
}

// takeMember removes the oldest member from the list, and starts a successor if that was the last.
func (w *sinkWorld) takeMember() *sinkMember {
	m := w.members[0]
	w.members = w.members[1:]
	if len(w.members) == 0 {
		w.join()
	}
	return m
}

func (w *sinkWorld) kill(m *sinkMember) {
	w.cluster.Network.Partition(m.host, mqtest.Host(1))
	close(m.killed)
	w.db.with(func() {
		for p := range w.db.facts {
			if !w.storesPositions {
				w.db.facts[p] = append(w.db.facts[p], sinkFact{event: memberIsKilled})
			}
		}
	})
	w.Cleanup(func() {
		_ = m.client.Close()
		testwait.Sleep(time.Minute) // for its last handler
	})
}

// reset sets each partition back to some offset that the group has committed, while slow writes are under way.
func (w *sinkWorld) reset() {
	w.isSlow.Store(true)
	testwait.Sleep(time.Second)
	w.isSlow.Store(false)

	committed, err := w.admin.CommittedOffsets(w.Context(), "g")
	require.NoError(w, err)
	targets := map[int32]int64{}
	w.db.with(func() {
		for p := range int32(sinkPartitions) {
			targets[p] = w.rng.Int64N(committed[mq.TopicPartition{Topic: "t", Partition: p}].Offset + 1)
			w.db.facts[p] = append(w.db.facts[p], sinkFact{historyRepeats, targets[p]})
		}
	})
	require.NoError(w, w.admin.ResetGroup(w.Context(), "g", "t", mq.AtOffsets(targets)))
}

func (w *sinkWorld) apply(event sinkEvent) {
	switch {
	case event == memberJoins:
		w.join()
	case event == memberStops:
		require.NoError(w, w.takeMember().client.Shutdown(w.Context()))
	case event == memberIsKilled:
		w.kill(w.takeMember())
	case event == databaseIsAway:
		w.db.with(func() { w.db.awayUntil = time.Now().Add(time.Duration(1+w.rng.IntN(20)) * time.Second) })
	case event == responseIsLost:
		w.db.with(func() { w.db.losesResponse = true })
	case w.storesPositions:
		w.db.with(func() { w.db.sinkContents = w.backup.clone() })
	default:
		w.reset()
	}
	if w.rng.IntN(3) == 0 {
		w.db.with(func() { w.backup = w.db.clone() })
	}
}

// sinkLoad has the offsets of the committed records, by partition.
type sinkLoad struct{ valid, invalid [sinkPartitions][]int64 }

// load sends records until ctx ends.
func (w *sinkWorld) load(ctx context.Context, rng *rand.Rand) (sent sinkLoad, err error) {
	producer, err := w.admin.NewProducer(mq.ProducerConfig{TransactionalID: "load", Partitioner: mq.ManualPartitioner})
	for err == nil && ctx.Err() == nil {
		var records []*mq.Record
		for range 1 + rng.IntN(6) {
			r := &mq.Record{Topic: "t", Partition: rng.Int32N(sinkPartitions)}
			if rng.IntN(25) == 0 {
				r.Value = []byte("invalid")
			}
			records = append(records, r)
		}
		aborts := rng.IntN(5) == 0
		err = w.transact(producer, records, aborts)
		for _, r := range records {
			if !aborts && r.Value == nil {
				sent.valid[r.Partition] = append(sent.valid[r.Partition], r.Offset)
			} else if !aborts {
				sent.invalid[r.Partition] = append(sent.invalid[r.Partition], r.Offset)
			}
		}
		testwait.Sleep(600 * time.Millisecond)
	}
	return sent, err
}

func (w *sinkWorld) transact(producer *mq.Producer, records []*mq.Record, aborts bool) error {
	err := producer.Transact(w.Context(), func(tx *mq.Transaction) error {
		for _, r := range records {
			if err := tx.Send(r); err != nil {
				return err
			}
		}
		if aborts {
			return errors.Join(producer.Flush(w.Context()), errSinkFault)
		}
		return nil
	})
	if aborts && errors.Is(err, errSinkFault) {
		return nil
	}
	return err
}

// deadLetters returns the offsets that were dead-lettered, each once.
func (w *sinkWorld) deadLetters() (offsets [sinkPartitions][]int64) {
	for _, r := range w.cluster.Records("dead") {
		headers := mq.HeaderCarrier(r.Headers)
		var partition, offset int64
		_, err := fmt.Sscan(headers.Get(share.LetterPartition)+" "+headers.Get(share.LetterOffset), &partition, &offset)
		require.NoError(w, err)
		offsets[partition] = append(offsets[partition], offset)
	}
	for p := range offsets {
		slices.Sort(offsets[p])
		offsets[p] = slices.Compact(offsets[p])
	}
	return offsets
}

func (w *sinkWorld) run() {
	loading, stopLoad := context.WithCancel(w.Context())
	defer stopLoad()
	var sent sinkLoad
	loaded := make(chan error, 1)
	loadRNG := rand.New(rand.NewPCG(w.rng.Uint64(), 0))
	go func() {
		var err error
		sent, err = w.load(loading, loadRNG)
		loaded <- err
	}()

	w.join()
	w.join()
	for _, event := range w.events {
		testwait.Sleep(time.Duration(500+w.rng.IntN(4000)) * time.Millisecond)
		w.apply(event)
	}
	stopLoad()
	require.NoError(w, <-loaded)

	testwait.Sleep(16 * time.Second) // for the late writes, and for the members to notice a restore
	awaiting, cancel := context.WithTimeout(w.Context(), 10*time.Minute)
	defer cancel()
	require.NoError(w, w.admin.AwaitGroup(awaiting, "g", "t"), "%+v", w.sinkPlan)
	testwait.Sleep(90 * time.Second) // after an outage, a restore may be noticed only now
	for _, m := range w.members {
		require.NoError(w, m.client.Shutdown(w.Context()))
	}

	w.db.mu.Lock()
	facts := w.db.clone().facts
	w.db.mu.Unlock()
	for p := range facts {
		require.NoError(w, checkSink(facts[p], sent.valid[p]), "partition %d of %+v: %v", p, w.sinkPlan, facts[p])
	}
	require.Equal(w, sent.invalid, w.deadLetters(), "%+v", w.sinkPlan)
}

func TestSinks(t *testing.T) {
	t.Parallel()
	for _, seed := range sim.Seeds(t, "1-16", "1-4") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)})
				cluster.CreateTopic("t", sinkPartitions)
				cluster.CreateTopic("dead", 1)
				rng := rand.New(rand.NewPCG(seed, 0))
				w := &sinkWorld{T: t, sinkPlan: generateSinkPlan(rng), rng: rng, cluster: cluster, admin: cluster.Connect()}
				w.db.positions = map[string]string{}
				w.backup = w.db.clone()
				w.run()
			})
		})
	}
}
