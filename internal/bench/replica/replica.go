// Package replica is one of the three processes of a service in the rows replicas/. The process embeds a server, and
// handles the jobs of one queue or of several. The benchmark tells it by RPC when to send jobs.
package replica

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/rpc"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// Name is the name of the first queue.
	Name = "jobs"
	// Handlers is how many handlers each replica runs for each queue.
	Handlers = 16

	jobBytes = 200
)

// Names returns the names of so many queues.
func Names(queues int) []string {
	names := []string{Name}
	for len(names) < queues {
		names = append(names, fmt.Sprint(Name, len(names)))
	}
	return names
}

// Queue is a set of replicated queues of jobs.
type Queue interface {
	// Count returns the number of queues.
	Count() int
	// Send returns when the job is stored in one of them. It keeps trying through a change of leader.
	Send(ctx context.Context, queue int, job []byte) error
	// Leads reports whether this process leads the first queue's log.
	Leads(ctx context.Context) (bool, error)
}

// Service has the methods that the benchmark calls.
type Service struct {
	queue   Queue
	handled *atomic.Int64
}

// Serve prints "ready rpc=ADDRESS", and serves the benchmark until the process is killed. The queue's handlers count
// their jobs in handled.
func Serve(queue Queue, handled *atomic.Int64) error {
	if err := rpc.Register(&Service{queue, handled}); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Printf("ready rpc=%s\n", listener.Addr())
	conn, err := listener.Accept()
	if err != nil {
		return err
	}
	rpc.ServeConn(conn)
	return nil
}

// Load is a number of goroutines, each of which sends one job at a time for Dur, and at least one. Each
// job goes to a random queue.
type Load struct {
	Senders int
	Dur     time.Duration
}

// Send sends a load, and responds with the time that each job's Send took.
func (s *Service) Send(load Load, took *[]time.Duration) error {
	var mu sync.Mutex
	g, ctx := errgroup.WithContext(context.Background())
	end := time.Now().Add(load.Dur)
	for range load.Senders {
		g.Go(func() error {
			own, err := s.sendUntil(ctx, end)
			mu.Lock()
			defer mu.Unlock()
			*took = append(*took, own...)
			return err
		})
	}
	return g.Wait()
}

func (s *Service) sendUntil(ctx context.Context, end time.Time) (took []time.Duration, _ error) {
	ctx, cancel := context.WithCancel(ctx) // each request of a service has its own context
	defer cancel()
	job := slices.Repeat([]byte("job "), jobBytes/4)
	for len(took) == 0 || time.Now().Before(end) {
		began := time.Now()
		if err := s.queue.Send(ctx, rand.IntN(s.queue.Count()), job); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took, nil
}

// SendToEach sends one job to each queue, and responds with their number.
func (s *Service) SendToEach(_ struct{}, sent *int) error {
	*sent = s.queue.Count()
	var g errgroup.Group
	for queue := range *sent {
		g.Go(func() error { return s.queue.Send(context.Background(), queue, []byte("first")) })
	}
	return g.Wait()
}

// Handled responds with the number of jobs that this process has handled.
func (s *Service) Handled(_ struct{}, n *int64) error {
	*n = s.handled.Load()
	return nil
}

// Leads responds with whether this process leads the queue's log.
func (s *Service) Leads(_ struct{}, leads *bool) (err error) {
	*leads, err = s.queue.Leads(context.Background())
	return err
}
