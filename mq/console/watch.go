package console

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// An open page holds one stream of server-sent events. The stream merges three polled sources: the sample (a snapshot
// of the cluster), the status of the machines, and the details of the page's view. It sends only the rows that changed.
//
// The machines are the brokers and ZooKeeper servers that run in this process.

// pageRows are what a page shows, by keys such as "status" and "topic/orders". An event has the rows that changed, and
// null for those that are gone.
type pageRows map[string]json.RawMessage

// addChanges adds the difference between two states.
func (event pageRows) addChanges(before, after pageRows) {
	for key, row := range after {
		if !bytes.Equal(before[key], row) {
			event[key] = row
		}
	}
	for key := range before {
		if after[key] == nil {
			event[key] = nil
		}
	}
}

// view is one screen. It picks rows from the shared sample, and may ask for details of its own, again after each pause.
type view struct {
	pick   func(s *sample, name string) pageRows
	detail detailFunc
	// newDetail makes a detail that has state and goroutines for one stream. They must end with ctx.
	newDetail func(ctx context.Context, running *sync.WaitGroup) detailFunc
	pause     time.Duration
}

type detailFunc func(be *backend, ctx context.Context, query url.Values) (any, error)

var views = map[string]view{
	"topics":   {pick: func(s *sample, _ string) pageRows { return s.topicRows() }},
	"groups":   {pick: func(s *sample, _ string) pageRows { return s.groupRows() }},
	"topic":    {pick: (*sample).oneTopic, detail: (*backend).topicSettings, pause: 2 * time.Second},
	"group":    {pick: (*sample).oneGroup},
	"queues":   {detail: (*backend).allQueues, pause: 2 * time.Second},
	"queue":    {newDetail: oneQueue, pause: time.Second},
	"brokers":  {pick: (*sample).unhealthyPartitions, detail: (*backend).replicaDetails, pause: 2 * time.Second},
	"ensemble": {detail: (*backend).sessions, pause: 3 * time.Second},
	"stored":   {detail: (*backend).mqttSessions, pause: 2 * time.Second},
	"mqtt":     {detail: (*backend).mqttClients, pause: 2 * time.Second},
	"amqp":     {detail: (*backend).amqpPage, pause: 3 * time.Second},
	"znode":    {detail: (*backend).znode, pause: time.Second},
}

// streamHeartbeat is the longest silence on a stream: proxies end idle ones, and the page takes them for broken.
const streamHeartbeat = 5 * time.Second

// serveWatch streams a view.
func (be *backend) serveWatch(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	shown, ok := views[query.Get("view")]
	if !ok {
		return badRequest("there is no view %q", query.Get("view"))
	}

	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	details := newFeed[pageRows]()
	if shown.newDetail != nil {
		shown.detail = shown.newDetail(ctx, &asking)
	}
	if shown.detail != nil {
		asking.Go(func() {
			details.run(ctx, shown.pause, func(ctx context.Context) pageRows { return be.detailRows(ctx, shown, query) })
		})
	}

	be.stream(ctx, w, details, func(s *sample) pageRows {
		if shown.pick == nil {
			return nil
		}
		return shown.pick(s, query.Get("name"))
	})
	return nil
}

func (be *backend) detailRows(ctx context.Context, shown view, query url.Values) pageRows {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	detail, err := shown.detail(be, ctx, query)
	if err != nil {
		return pageRows{"problem": encodeJSON(errorText(err))}
	}
	return pageRows{"detail": encodeJSON(detail)}
}

// stream sends an event whenever one of the three sources has changed, until ctx ends or the browser leaves. The first
// event also says what this console offers.
func (be *backend) stream(ctx context.Context, w http.ResponseWriter, details *feed[pageRows], pick func(*sample) pageRows) {
	var sent struct {
		sample                   *sample
		picked, machines, detail pageRows
		at                       time.Time
	}

	event := pageRows{"console": encodeJSON(map[string]bool{
		"kafka": be.cfg.hasKafka(), "zookeeper": be.cfg.hasZookeeper(), "writes": be.cfg.AllowWrites, "faults": be.cfg.AllowFaults,
	})}
	for ctx.Err() == nil {
		s, sampleOutdated := be.samples.latest()
		machines, machinesOutdated := be.machines.latest()
		detail, detailOutdated := details.latest()
		if s != sent.sample {
			picked := pick(s)
			event.addChanges(sent.picked, picked)
			event["status"] = encodeJSON(s.status)
			sent.sample = s
			sent.picked = picked
		}
		event.addChanges(sent.machines, machines)
		event.addChanges(sent.detail, detail)
		sent.machines = machines
		sent.detail = detail
		if len(event) > 0 || time.Since(sent.at) >= streamHeartbeat {
			if !sendEvent(w, event) {
				return
			}
			event = pageRows{}
			sent.at = time.Now()
		}
		select {
		case <-sampleOutdated:
		case <-machinesOutdated:
		case <-detailOutdated:
		case <-ctx.Done():
		}
	}
}

// feed is a value that one goroutine updates and many read. A slow reader misses values and blocks nobody.
type feed[T any] struct{ last atomic.Pointer[feedValue[T]] }

type feedValue[T any] struct {
	value    T             // never changed
	outdated chan struct{} // closed when there is a newer one
}

func newFeed[T any]() *feed[T] {
	f := &feed[T]{}
	f.last.Store(&feedValue[T]{outdated: make(chan struct{})})
	return f
}

// latest returns the zero value until the first poll is done.
func (f *feed[T]) latest() (T, <-chan struct{}) {
	last := f.last.Load()
	return last.value, last.outdated
}

// run calls poll and publishes the result, again after each pause, until ctx ends.
func (f *feed[T]) run(ctx context.Context, pause time.Duration, poll func(context.Context) T) {
	for {
		value := poll(ctx)
		if ctx.Err() != nil {
			return
		}
		previous := f.last.Swap(&feedValue[T]{value, make(chan struct{})})
		close(previous.outdated)

		if retry.Sleep(ctx, pause) != nil {
			return
		}
	}
}
