package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/queuecli"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These kinds find and cancel the n jobs of one tenant, among as many of another: through Go, the command and the
// console. A tenth of the jobs are dead letters, a tenth are delayed, and four tenths wait for a retry. The others wait
// in order. The queue has no receiver.

const (
	erasedKey = "erased"
	// erasedQueue is the name of the job queue.
	erasedQueue = "jobs"
)

// keyCall makes one call for erasedKey, and returns the number of jobs that it has found or cancelled.
type keyCall func(ctx context.Context, cluster *mqtest.Cluster, q *mq.Queue) (int, error)

func keyKinds() []Kind {
	kind := func(name string, call keyCall) Kind { return Kind{Name: name, N: 10_000, try: amongTenants(call)} }
	return []Kind{
		kind("find-key", findKey),
		kind("find-key-command", findKeyByCommand),
		kind("find-key-console", findKeyInConsole),
		kind("cancel-key", func(ctx context.Context, _ *mqtest.Cluster, q *mq.Queue) (int, error) {
			return q.CancelKey(ctx, erasedKey)
		}),
		kind("cancel-key-command", cancelKeyByCommand),
		kind("cancel-key-console", cancelKeyInConsole),
		{Name: "cancel-key-dead-letters", N: 100_000, Each: "tenant", try: underMqtest(eraseAmongDeadLetters)},
		{Name: "cancel-concurrently", N: 40, try: onDisk(cancelConcurrently)},
	}
}

// amongTenants returns a trial of a call.
func amongTenants(call keyCall) trial {
	return underMqtest(func(ctx context.Context, cluster *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
		q, err := fillWithTenants(ctx, client, n)
		if err != nil {
			return err
		}

		return cost.measure(1, func(int) error {
			count, err := call(ctx, cluster, q)
			if err == nil && count != n {
				return fmt.Errorf("the call has counted %d of %d jobs", count, n)
			}
			return err
		})
	})
}

func fillWithTenants(ctx context.Context, client *mq.Client, n int) (*mq.Queue, error) {
	cfg := mq.JobQueue(erasedQueue)
	cfg.Concurrency = 64
	q, err := client.NewQueue(cfg)
	if err != nil {
		return nil, err
	}
	tenth := n / 10
	dead, retrying := mq.Message{Subject: "dead"}, mq.Message{}
	if err := errors.Join(sendForTenants(ctx, q, tenth, dead), sendForTenants(ctx, q, 4*tenth, retrying)); err != nil {
		return nil, err
	}

	receiving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- q.Receive(receiving, func(_ context.Context, m *mq.Message) error {
			if m.Subject == dead.Subject {
				return mq.Reject(nil)
			}
			return mq.Postpone(time.Hour)
		})
	}()
	err = awaitInfo(ctx, q, func(info mq.QueueInfo) bool { return info.Dead == int64(2*tenth) && info.Retrying == int64(8*tenth) })
	stop()
	if err := errors.Join(err, <-ended); err != nil {
		return nil, err
	}

	cfg.OrderByKey = true
	if q, err = client.NewQueue(cfg); err != nil {
		return nil, err
	}
	return q, errors.Join(sendForTenants(ctx, q, tenth, mq.Message{Delay: time.Hour}), sendForTenants(ctx, q, n-6*tenth, mq.Message{}))
}

// sendForTenants sends n copies of a job for each of two tenants, which alternate after a hundred.
func sendForTenants(ctx context.Context, q *mq.Queue, n int, job mq.Message) error {
	job.Value = payload(jobBytes)
	for left := n; left > 0; left -= 100 {
		for _, key := range []string{erasedKey, "kept"} {
			job.Key = []byte(key)
			if err := q.Send(ctx, slices.Repeat([]*mq.Message{&job}, min(left, 100))...); err != nil {
				return err
			}
		}
	}
	return nil
}

// eraseAmongDeadLetters erases tenants one at a time, among n dead letters of a thousand that alternate. A quarter of
// the letters are dropped already, so that the marks are large.
func eraseAmongDeadLetters(ctx context.Context, _ *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	const erased = 4
	tenants := min(n, 1000)
	q, err := client.NewQueue(mq.JobQueue(erasedQueue))
	if err != nil {
		return err
	}
	if err := q.Declare(ctx); err != nil {
		return err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}

	headers := []mq.Header{{Key: "__dlq.errors.topic", Value: []byte(erasedQueue)}, {Key: "__dlq.errors.group", Value: []byte(erasedQueue)}}
	var dropped []string
	for i := range n {
		letter := &mq.Record{Topic: "dlq." + erasedQueue, Key: fmt.Append(nil, i%tenants), Value: payload(jobBytes), Headers: headers}
		if err := producer.Send(ctx, letter, nil); err != nil {
			return err
		}
		if i%tenants%4 == 3 {
			dropped = append(dropped, fmt.Sprint("0-", i))
		}
	}
	if err := producer.Flush(ctx); err != nil {
		return err
	}
	if _, err := q.DropLetters(ctx, dropped...); err != nil {
		return err
	}

	return cost.measure(erased, func(i int) error {
		count, err := q.CancelKey(ctx, fmt.Sprint(4*i+1))
		if err == nil && count < n/tenants {
			return fmt.Errorf("the call has dropped %d of %d dead letters", count, n/tenants)
		}
		return err
	})
}

// cancelConcurrently cancels n running jobs, each with its own concurrent call.
func cancelConcurrently(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	cfg := mq.JobQueue(erasedQueue)
	cfg.Concurrency = n
	q, err := client.NewQueue(cfg)
	if err != nil {
		return err
	}
	client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
			<-ctx.Done()
			return ctx.Err()
		})
	})
	for i := range n {
		if err := q.Send(ctx, &mq.Message{ID: fmt.Sprint(i)}); err != nil {
			return err
		}
	}
	if err := awaitInfo(ctx, q, func(info mq.QueueInfo) bool { return info.Locked == int64(n) }); err != nil {
		return err
	}

	return cost.measure(1, func(int) error {
		errs := make([]error, n)
		var calls sync.WaitGroup
		for i := range n {
			calls.Go(func() {
				count, err := q.Cancel(ctx, fmt.Sprint(i))
				if err == nil && count != 1 {
					err = fmt.Errorf("a call has counted %d jobs", count)
				}
				errs[i] = err
			})
		}
		calls.Wait()
		return errors.Join(errs...)
	})
}

func findKey(ctx context.Context, _ *mqtest.Cluster, q *mq.Queue) (n int, _ error) {
	for _, err := range q.FindKey(ctx, erasedKey) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// runQueuesCommand runs a verb of "vivarium queues" for the key, and returns its output.
func runQueuesCommand(ctx context.Context, cluster *mqtest.Cluster, verb string) (string, error) {
	var out strings.Builder
	err := queuecli.RunOn(ctx, cluster.Network, []string{verb, erasedQueue, "-key", erasedKey, "-server", cluster.Addrs()[0]}, &out, io.Discard)
	return out.String(), err
}

func findKeyByCommand(ctx context.Context, cluster *mqtest.Cluster, _ *mq.Queue) (int, error) {
	out, err := runQueuesCommand(ctx, cluster, "find")
	return strings.Count(out, " "+erasedKey+" "), err
}

func cancelKeyByCommand(ctx context.Context, cluster *mqtest.Cluster, _ *mq.Queue) (n int, _ error) {
	out, err := runQueuesCommand(ctx, cluster, "cancel")
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(out, "cancelled %d", &n)
	return n, err
}

// callConsole sends one request to a new console, and decodes the response into result.
func callConsole(cluster *mqtest.Cluster, request *http.Request, result any) error {
	const password = "the console listens on no port"
	pages, err := console.New(console.Config{Cluster: cluster.Cluster, Password: password, AllowWrites: true})
	if err != nil {
		return err
	}
	defer pages.Close()
	request.SetBasicAuth("viewer", password)
	request.Header.Set("Content-Type", "application/json")
	response := httptest.NewRecorder()
	pages.ServeHTTP(response, request)
	if response.Code != http.StatusOK {
		return fmt.Errorf("the console responds with %d: %s", response.Code, response.Body)
	}
	return json.Unmarshal(response.Body.Bytes(), result)
}

func findKeyInConsole(ctx context.Context, cluster *mqtest.Cluster, _ *mq.Queue) (n int, _ error) {
	var result struct{ Counts map[string]int }
	request := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/api/find?queue="+erasedQueue+"&key="+erasedKey, nil)
	err := callConsole(cluster, request, &result)
	for _, count := range result.Counts {
		n += count
	}
	return n, err
}

func cancelKeyInConsole(ctx context.Context, cluster *mqtest.Cluster, _ *mq.Queue) (int, error) {
	var result struct{ Count int }
	body := fmt.Sprintf(`{"queue":%q,"action":"cancelKey","key":%q}`, erasedQueue, erasedKey)
	request := httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/api/queue", strings.NewReader(body))
	err := callConsole(cluster, request, &result)
	return result.Count, err
}
