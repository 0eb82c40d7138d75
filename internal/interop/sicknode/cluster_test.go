package sicknode

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// wait returns true after d, or false as soon as done is closed.
func wait(done <-chan struct{}, d time.Duration) bool {
	select {
	case <-done:
		return false
	case <-time.After(d):
		return true
	}
}

// unless returns text if ok is false.
func unless(ok bool, text string) string {
	if ok {
		return ""
	}
	return text
}

// await polls until obstacle returns nothing. The test fails after limit, by its clock, or if a node ends by itself.
func (r *run) await(what string, limit time.Duration, obstacle func() string) {
	r.t.Helper()
	for end := r.clock.now() + limit; ; wait(nil, 2*clockTick) {
		for _, n := range r.nodes {
			if n.died() {
				r.t.Fatalf("node %d has ended by itself", n.id)
			}
		}
		late := r.clock.now() > end
		reason := obstacle()
		if reason == "" {
			return
		}
		if late {
			r.t.Fatalf("waited %v for %s: %s", limit, what, reason)
		}
	}
}

// awaitCall repeats a call to the cluster until it succeeds.
func (r *run) awaitCall(what string, call func(ctx context.Context) error) {
	r.t.Helper()
	r.await(what, patience, func() string {
		ctx, cancel := context.WithTimeout(r.ctx, patience/3)
		defer cancel()
		if err := call(ctx); err != nil {
			return err.Error()
		}
		return ""
	})
}

// pass lets the workloads run for d.
func (r *run) pass(d time.Duration) {
	end := r.clock.now() + d
	r.await("the clock", d, func() string { return unless(r.clock.now() >= end, "it stands still") })
}

// awaitService waits until every client has been served on every partition, from now on.
func (r *run) awaitService(limit time.Duration) {
	r.t.Helper()
	r.meter.mark()
	r.await("service", limit, func() string { return strings.Join(r.meter.waiting(), ", ") })
}

// startNodes starts the nodes that are down.
func (r *run) startNodes() {
	for _, n := range r.nodes {
		if n.process == nil {
			n.start(r.t)
		}
	}
}

func (r *run) connect() (client *mq.Client) {
	var cfg mq.ClientConfig
	for _, n := range r.nodes {
		cfg.Seeds = append(cfg.Seeds, n.address(n.ports.kafka))
	}
	r.awaitCall("a connection", func(ctx context.Context) (err error) {
		client, err = mq.Connect(ctx, cfg)
		return err
	})
	r.t.Cleanup(func() { require.NoError(r.t, client.Close()) })
	return client
}

func (r *run) notReady() string {
	for _, n := range r.nodes {
		if state := n.get("/ready"); state != "ok" {
			return fmt.Sprintf("node %d: %s", n.id, state)
		}
		if mode := n.mode(); mode != "leader" && mode != "follower" {
			return fmt.Sprintf("the server of node %d is no voter that serves: %q", n.id, mode)
		}
	}
	return ""
}

// awaitWhole waits until all nodes are ready and every partition has a leader and three replicas in sync.
func (r *run) awaitWhole(limit time.Duration) {
	r.t.Helper()
	r.await("the cluster to be whole", limit, func() string {
		if reason := r.notReady(); reason != "" {
			return reason
		}
		ctx, cancel := context.WithTimeout(r.ctx, probeTimeout)
		defer cancel()
		topics, err := r.admin.Topics(ctx)
		if err != nil {
			return err.Error()
		}
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if p.Leader < 0 || len(p.ISR) < len(r.nodes) || len(p.Offline) > 0 {
					return fmt.Sprintf("%s: %+v", topic.Name, p)
				}
			}
		}
		return ""
	})
}

// spreadLeaders makes each partition's first replica its leader, as the controller would after some minutes. Otherwise
// the victim of one fault would lead nothing in the next.
func (r *run) spreadLeaders() {
	r.t.Helper()
	r.awaitCall("the preferred leaders", func(ctx context.Context) error {
		topics, err := r.admin.Topics(ctx)
		if err != nil {
			return err
		}
		var others []mq.TopicPartition
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if p.Leader != p.Replicas[0] {
					others = append(others, mq.TopicPartition{Topic: topic.Name, Partition: p.Partition})
				}
			}
		}
		if len(others) == 0 {
			return nil
		}
		return fmt.Errorf("%v has another leader; the election's error: %v", others[0], r.admin.ElectLeaders(ctx, mq.ElectPreferred, others...))
	})
}

// assignment returns the replicas of a topic's partitions. Each turn gives every partition another preferred leader.
func assignment(partitions, turn int) (replicas [][]int32) {
	for p := range partitions {
		first := int32(p + turn)
		replicas = append(replicas, []int32{first%3 + 1, (first+1)%3 + 1, (first+2)%3 + 1})
	}
	return replicas
}

// rotateLeaders gives the topics the leaders of assignment's turn.
func (r *run) rotateLeaders(topics []*topic, turn int) {
	r.t.Helper()
	plan := map[mq.TopicPartition][]int32{}
	for _, topic := range topics {
		for p, replicas := range assignment(topic.partitions, turn) {
			plan[mq.TopicPartition{Topic: topic.name, Partition: int32(p)}] = replicas
		}
	}
	r.awaitCall("a new order of replicas", func(ctx context.Context) error { return r.admin.Reassign(ctx, plan) })
	r.awaitCall("the new order in the metadata", func(ctx context.Context) error {
		for _, topic := range topics {
			info, err := r.admin.DescribeTopic(ctx, topic.name)
			if err != nil {
				return err
			}
			for _, p := range info.Partitions {
				if p.Replicas[0] != plan[mq.TopicPartition{Topic: topic.name, Partition: p.Partition}][0] {
					return fmt.Errorf("%s: %+v", topic.name, p)
				}
			}
		}
		return nil
	})
	r.spreadLeaders()
}
