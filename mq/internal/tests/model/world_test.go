//go:build integration

package model_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file has the world's processes, their outages, and its time.

// reservation outlasts the 5 s for which a leader reserves the messages of a receiver that has vanished, and in which a
// receiver finds a new priority.
const reservation = 7 * time.Second

// A world is brokers and two client processes, on which a sequence is run.
type world struct {
	place
	t   *testing.T
	ctx context.Context
	log testlog.Buffer

	dir       string   // of a place with files
	disk      *vfs.Mem // of three brokers
	cluster   *mq.Cluster
	first     *process // it embeds the broker of a place with an address
	second    *process // it makes the calls elsewhere, and can crash
	processes int      // how many have started

	targets     []target             // the queues that steps have used
	receivers   map[string]*receiver // by subscription
	numbered    int                  // the number of the last message
	lastOddID   map[string]string    // by topic
	lastSent    map[string][]message // by topic
	usesTTL     bool
	usesRepeat  bool // some step of the sequence does
	nextIsFault bool

	mu        sync.Mutex // guards the fields below, which handlers use too, and the receivers' handlers
	step      int
	upSince   time.Time
	deadlines []time.Time // when delays, backoffs and TTLs end
	redrives  []period
	events    []*event
}

// A process is a client with its Queue values, which remember the topics that they have set up.
type process struct {
	client     *mq.Client
	host       string
	queues     map[target]*mq.Queue
	stores     map[target]*resultStore
	transactor *mq.Producer // nil until the first transaction
}

func newProcess(client *mq.Client, host string) *process {
	return &process{client: client, host: host, queues: map[target]*mq.Queue{}, stores: map[target]*resultStore{}}
}

// run takes the steps in virtual time, and returns what has happened.
func run(t *testing.T, p place, steps sequence) (events []*event) {
	dir := t.TempDir()
	defer os.RemoveAll(dir)
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			place: p, t: t, ctx: t.Context(), dir: filepath.Join(dir, "data"), disk: vfs.NewMem(),
			receivers: map[string]*receiver{}, lastOddID: map[string]string{}, lastSent: map[string][]message{},
		}
		w.usesRepeat = slices.ContainsFunc(steps, func(s step) bool { return s.has(repeating) })
		w.sleepPastTicks()
		w.start()
		defer w.shutDown()
		for i, s := range steps {
			w.mu.Lock()
			w.step = i
			w.mu.Unlock()
			w.nextIsFault = i+1 < len(steps) && slices.Contains([]verb{kill, bounce, crash}, steps[i+1].verb)
			w.take(s)
		}
		w.stopReceivers()
		events = w.events
	})
	return events
}

func (w *world) take(s step) {
	switch s.verb {
	case listen, receive:
		w.listen(s)
	case stop:
		w.stop(s.target.subscription())
	case wait:
		w.pass(w.settle + time.Second)
	case days:
		w.stayAway(w.month / 10)
	case month:
		w.stayAway(w.month)
	case restart:
		w.restart(0)
	case kill:
		w.kill()
	case bounce:
		w.bounce()
	case crash:
		w.crash()
	case look:
		w.look()
	default:
		w.call(s)
	}
}

// must fails the test for an error that keeps the world from taking a step.
func (w *world) must(err error) {
	w.t.Helper()
	require.NoError(w.t, err, "step %d", w.step)
}

// note adds a fact to the events. A fact that takes time is noted first, and its event is then passed to ended.
func (w *world) note(f fact) *event {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.noteLocked(f)
}

func (w *world) noteLocked(f fact) *event {
	e := &event{fact: f, step: w.step, at: time.Now(), upSince: w.upSince, warnings: slices.Collect(strings.Lines(w.log.Take()))}
	w.events = append(w.events, e)
	return e
}

func (w *world) ended(e *event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	e.at = time.Now()
	e.upSince = w.upSince
}

// pass lets at least this much time pass. It does not end close to a deadline, with which the next step would race.
func (w *world) pass(d time.Duration) {
	for d > 0 {
		time.Sleep(d)
		synctest.Wait()
		d = w.timeToClearDeadlines()
	}
	w.noteIdle()
}

func (w *world) timeToClearDeadlines() (d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return timeToClear(slices.Concat(w.deadlines, w.tickDeadlines()))
}

// sleepPastTicks keeps brokers from starting close to a tick.
func (w *world) sleepPastTicks() { time.Sleep(timeToClear(w.tickDeadlines())) }

// tickDeadlines returns the last and the next tick, and the end of the former's TTL.
func (w *world) tickDeadlines() []time.Time {
	if !w.usesRepeat {
		return nil
	}
	next := w.tickAfter(time.Now())
	last := next.Add(-w.interval())
	return []time.Time{last, last.Add(w.ttl()), next}
}

func timeToClear(deadlines []time.Time) (d time.Duration) {
	const before, after = 12 * time.Second, 3 * time.Second
	for _, deadline := range deadlines {
		if left := time.Until(deadline); left < before {
			d = max(d, left+after)
		}
	}
	return d
}

func (w *world) addDeadline(after time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deadlines = append(w.deadlines, time.Now().Add(after))
}

func (w *world) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(&w.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (w *world) start() {
	if w.isCluster() {
		cfg := mq.ClusterConfig{Servers: 1, DataDir: "data", FS: w.disk, Logger: w.logger()}
		cfg.Broker.AutoCreateTopicsEnable = true
		cfg.Broker.LogRetentionCheckInterval = 10 * time.Second
		cfg.Broker.Properties = map[string]string{"offsets.retention.check.interval.ms": "10000"}
		var err error
		w.cluster, err = mq.StartCluster(w.ctx, cfg)
		w.must(err)
		w.first = w.startProcess()
	} else {
		client, err := mq.OpenWith(w.ctx, strings.Replace(w.address, "DIR", w.dir, 1), mq.ClientConfig{Logger: w.logger()})
		w.must(err)
		w.cluster = client.Embedded()
		w.first = newProcess(client, "")
	}
	w.second = w.startProcess()
	w.noteBrokerStart()
}

func (w *world) startProcess() *process {
	w.processes++
	host := fmt.Sprint("process-", w.processes)
	client, err := w.cluster.ConnectWith(w.ctx, mq.ClientConfig{Network: w.network().Host(host), Logger: w.logger()})
	w.must(err)
	return newProcess(client, host)
}

func (w *world) network() *memnet.Network { return memnet.Of(w.cluster.Network()) }

func (w *world) noteBrokerStart() {
	if w.usesTTL { // a delayed message may reach its topic only now
		w.addDeadline(w.ttl())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.upSince = time.Now()
}

func (w *world) shutDown() {
	w.stopReceivers()
	w.must(w.second.client.Shutdown(w.ctx))
	w.must(w.first.client.Shutdown(w.ctx))
	if w.isCluster() {
		w.must(w.cluster.Shutdown(w.ctx))
	}
}

// stayAway lets a long time pass, in which brokers with a disk are off.
func (w *world) stayAway(d time.Duration) {
	if w.inMemory {
		w.pass(d)
	} else {
		w.restart(d)
	}
	w.pass(w.settle + time.Second)
}

func (w *world) restart(pause time.Duration) {
	w.shutDown()
	time.Sleep(pause)
	w.sleepPastTicks()
	w.start()
	w.note(&outage{verb: restart})
	w.pass(3 * time.Second)
}

// kill starts the brokers again on a copy of their disk that was made while everything ran.
func (w *world) kill() {
	synctest.Wait()
	if w.isCluster() {
		w.disk = w.disk.CrashClone(rand.New(rand.NewPCG(uint64(w.step), 1)))
	} else {
		w.must(os.CopyFS(w.dir+"k", os.DirFS(w.dir)))
		w.dir += "k"
	}
	e := w.note(&outage{verb: kill})
	w.killReceivers(w.first)
	w.killReceivers(w.second)
	w.shutDown()
	w.start()
	w.ended(e)
	w.pass(reservation)
}

func (w *world) bounce() {
	ids := w.cluster.IDs()
	id := ids[w.step%len(ids)]
	e := w.note(&outage{verb: bounce})
	w.must(w.cluster.Kill(id))
	w.must(w.cluster.Restart(w.ctx, id))
	w.must(w.cluster.Settle(w.ctx))
	w.noteBrokerStart()
	w.ended(e)
	w.pass(10 * time.Second)
}

// crash cuts the process off before it ends its receivers, or they would release their messages and leave.
func (w *world) crash() {
	synctest.Wait()
	e := w.note(&outage{verb: crash})
	w.network().Down(w.second.host)
	w.killReceivers(w.second)
	_ = w.second.client.Close() // it has no network
	w.second = w.startProcess()
	w.ended(e)
	w.pass(reservation)
}
