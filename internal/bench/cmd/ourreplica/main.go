// Command ourreplica is our subject in the rows replicas/: one of three replicas of a service with job queues.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/bench/replica"
	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	id := flag.Int("id", 0, "this replica's place in -hosts, from 1")
	hosts := flag.String("hosts", "", "the three replicas")
	dir := flag.String("data", "", "the data directory")
	secret := flag.String("secret-file", "", "the cluster's secret")
	queues := flag.Int("queues", 1, "how many queues there are")
	flag.Parse()
	address := fmt.Sprintf("node:%s?hosts=%s&id=%d&secret-file=%s", *dir, *hosts, *id, *secret)
	log.Fatal(run(context.Background(), address, int32(*id), *queues))
}

func run(ctx context.Context, address string, id int32, queues int) error {
	client, err := mq.Open(ctx, address)
	if err != nil {
		return err
	}

	var jobs []*mq.Queue
	var handled atomic.Int64
	for _, name := range replica.Names(queues) {
		cfg := mq.JobQueue(name)
		cfg.Concurrency = replica.Handlers
		q, err := client.NewQueue(cfg)
		if err != nil {
			return err
		}
		if err := q.Declare(ctx); err != nil { // first, since the number of replicas decides where a new log is stored
			return err
		}
		jobs = append(jobs, q)
		go func() {
			log.Fatal(q.Receive(ctx, func(context.Context, *mq.Message) error {
				handled.Add(1)
				return nil
			}))
		}()
	}
	return replica.Serve(queue{client, jobs, id}, &handled)
}

type queue struct {
	client *mq.Client
	jobs   []*mq.Queue
	id     int32
}

func (q queue) Count() int { return len(q.jobs) }

func (q queue) Send(ctx context.Context, i int, job []byte) error {
	return q.jobs[i].Send(ctx, &mq.Message{Value: job})
}

// Leads fails unless all three replicas are in sync, so that no figure is of fewer.
func (q queue) Leads(ctx context.Context) (bool, error) {
	topic, err := q.client.DescribeTopic(ctx, replica.Name)
	if err != nil {
		return false, err
	}
	partition := topic.Partitions[0]
	if len(partition.ISR) < 3 {
		return false, fmt.Errorf("only %v are in sync", partition.ISR)
	}
	return partition.Leader == q.id, nil
}
