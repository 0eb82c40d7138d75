package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// latencyRows measure the time until three processes have acknowledged a record of 1 KiB.
func latencyRows() []Row {
	const fsync = true
	var (
		sticky      = kgo.UniformBytesPartitioner(64<<10, true, true, nil) // the default of franz-go
		relaxed     = writerKind{"vivarium, not synced", Ours, startOurWriter(mqPartitions, !fsync, sticky)}
		synced      = writerKind{"vivarium, synced", Ours, startOurWriter(mqPartitions, fsync, sticky)}
		wide        = writerKind{"vivarium, synced", Ours, startOurWriter(64, fsync, kgo.RoundRobinPartitioner())}
		jetStream   = writerKind{"JetStream not synced", Peer, startJetStreamWriter}
		files       = writerKind{"three files", Ceiling, startThreeFiles(!fsync)}
		syncedFiles = writerKind{"three synced files", Ceiling, startThreeFiles(fsync)}

		light   = openLoad{durs: 5, burst: 1, gap: 5 * time.Millisecond, random: true}
		medium  = openLoad{durs: 5, burst: 5, gap: time.Millisecond}
		heavy   = steadyLoad(5)
		rolling = steadyLoad(25) // each of six partitions fills its first segment after 20 s
	)
	row := func(name, title string, load openLoad, q quantile, kinds ...writerKind) Row {
		r := Row{Name: "latency/" + name, Title: title, Unit: "ms", Lower: true, Durs: load.durs}
		for _, kind := range kinds {
			r.Subjects = append(r.Subjects, load.subject(kind, q))
		}
		return r
	}
	return []Row{
		row("rolls-p99", "20 MB/s through rolls of segments, p99", rolling, p99, relaxed, files),
		row("heavy-median", "20 MB/s, median", heavy, median, synced, syncedFiles),
		row("heavy-p99", "20 MB/s, p99", heavy, p99, synced, syncedFiles),
		row("light-median", "200 records a second, median", light, median, synced, jetStream, syncedFiles),
		row("light-p99", "200 records a second, p99", light, p99, synced, jetStream, syncedFiles),
		row("wide-median", "5,000 records a second to 64 partitions in turn, median", medium, median, wide, syncedFiles),
		snapshotRow(),
	}
}

// quantile is a share of all latencies.
type quantile float64

const (
	median  quantile = 0.5
	p99     quantile = 0.99
	slowest quantile = 1
)

type latencies []time.Duration

// millis sorts the latencies and returns a quantile, or 0 if there are none.
func (l latencies) millis(q quantile) float64 {
	if len(l) == 0 {
		return 0
	}
	slices.Sort(l)
	return micros(l[int(float64(q)*float64(len(l)-1))]) / 1e3
}

func (l latencies) String() string {
	return fmt.Sprintf("%d latencies: median %.2f, p99 %.2f, slowest %.2f ms", len(l), l.millis(median), l.millis(p99), l.millis(slowest))
}

// writer writes records without waiting for earlier ones.
type writer struct {
	// write calls done, on any goroutine, when the record is acknowledged.
	write func(ctx context.Context, value []byte, done func(error))
	close func() error
}

type writerKind struct {
	name  string
	role  Role
	start func(context.Context, *Env) (*writer, error)
}

// openLoad is an open loop: a record's latency counts from the time at which it was due, however late it is sent.
type openLoad struct {
	durs   int // its length, in Env.Dur
	burst  int // records that are due together
	gap    time.Duration
	random bool // the gaps are exponentially distributed, and gap is their mean
}

// steadyLoad is steadyRate records a second, spread evenly over its milliseconds.
func steadyLoad(durs int) openLoad {
	return openLoad{durs: durs, burst: steadyRate / 1000, gap: time.Millisecond}
}

func (l openLoad) nextGap() time.Duration {
	if l.random {
		return time.Duration(rand.ExpFloat64() * float64(l.gap))
	}
	return l.gap
}

func (l openLoad) subject(kind writerKind, q quantile) Subject {
	return Subject{Name: kind.name, Role: kind.role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
		w, err := kind.start(ctx, env)
		if err != nil {
			return nil, err
		}
		return &Bench{Close: w.close, Run: func(ctx context.Context) (float64, error) {
			dur := time.Duration(l.durs) * env.Dur
			backMemory(3 * int64(dur/l.gap) * int64(l.burst) * steadyBytes)
			if _, err := l.run(ctx, w, env.Dur/2, nil); err != nil { // opens connections and files
				return 0, err
			}
			took, err := l.run(ctx, w, dur, nil)
			env.detail(took)
			return took.millis(q), err
		}}, nil
	}}
}

// run sends the load for dur. It returns the latencies of the records that counts accepts when they are sent; nil
// accepts all.
func (l openLoad) run(ctx context.Context, w *writer, dur time.Duration, counts func() bool) (latencies, error) {
	var (
		mu      sync.Mutex
		took    latencies
		failed  failure
		pending sync.WaitGroup
	)
	value := payload(steadyBytes)
	began := time.Now()
	for at := time.Duration(0); at <= dur; at += l.nextGap() {
		due := began.Add(at)
		if err := retry.Sleep(ctx, time.Until(due)); err != nil {
			return nil, err
		}
		counted := counts == nil || counts()
		done := func(err error) {
			defer pending.Done()
			failed.note(err)
			mu.Lock()
			defer mu.Unlock()
			if counted {
				took = append(took, time.Since(due))
			}
		}
		for range l.burst {
			pending.Add(1)
			w.write(ctx, value, done)
		}
	}
	pending.Wait()
	return took, failed.err()
}
