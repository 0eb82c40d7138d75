package mq

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/metrics"
)

// ErrNotServing is what the error of Health wraps while a broker runs and cannot do all that clients may ask.
var ErrNotServing = broker.ErrNotServing

// Health is nil while the broker serves clients in full. Else it says why not: ErrClosed, or an ErrNotServing if the broker is shutting down, is cut
// off from the ensemble, or has a replica that is offline or on a full disk. It does not wait.
func (b *Broker) Health() error { return b.broker.Health() }

// HealthDetails returns what an operator should mend although Health may be nil, one sentence each: that the broker
// has an Authorizer and its znodes are open to other clients of the ensemble (docs/security.md). It does not wait.
func (b *Broker) HealthDetails() []string { return b.broker.HealthDetails() }

// Ready waits until the broker is healthy, knows a controller and has caught up: it is in sync in each of its partitions that has a leader, apart
// from those that a reassignment is adding. A rolling restart may then stop the next broker.
//
// If ctx ends first, the error wraps ctx's and an ErrNotServing that says what is missing. With a ctx that has ended, Ready checks once.
func (b *Broker) Ready(ctx context.Context) error { return b.broker.Ready(ctx) }

// Health is the Health of every broker, stopped ones included, in one error; nil if all serve.
func (c *Cluster) Health() error {
	var errs []error
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			errs = append(errs, b.Health())
		} else {
			errs = append(errs, fmt.Errorf("%w: broker %d", ErrClosed, id))
		}
	}
	return errors.Join(errs...)
}

// HealthDetails are those of every broker that runs.
func (c *Cluster) HealthDetails() (details []string) {
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			details = append(details, b.HealthDetails()...)
		}
	}
	return details
}

// Ready waits until every broker that runs is Ready. It returns ErrClosed if none runs.
func (c *Cluster) Ready(ctx context.Context) error {
	err := ErrClosed
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			if err = b.Ready(ctx); err != nil {
				break
			}
		}
	}
	return err
}

// MetricsHandler serves the broker's metrics in Prometheus' text format, under the names that the JMX exporter gives to Kafka's. The controller adds
// those of the whole cluster, such as the lag of groups, under the names of kafka_exporter. The query scope=broker or scope=cluster selects one of the
// two sets on any broker. docs/monitoring.md lists them.
//
// The handler asks for no password, and tells the names of all topics and groups.
func (b *Broker) MetricsHandler() http.Handler {
	return metrics.Handler(func() []*broker.Broker { return []*broker.Broker{b.broker} }, false)
}

// MetricsHandler is Broker.MetricsHandler for all running brokers, whose series have a label broker.
func (c *Cluster) MetricsHandler() http.Handler {
	return metrics.Handler(func() (all []*broker.Broker) {
		for _, id := range c.IDs() {
			all = append(all, c.cluster.Broker(id))
		}
		return all
	}, true)
}

// BrokerStats is what a broker has done and holds. Counters begin at zero when it starts.
type BrokerStats struct {
	Uptime time.Duration
	// Controller says that this broker is the cluster's controller.
	Controller bool
	// Connections are those of clients and of other brokers that are open, by the name of the listener.
	Connections map[string]int
	// Requests are by the name of the API, such as Produce. Fetch is divided into FetchConsumer and FetchFollower.
	Requests map[string]RequestStats
	// Traffic is of all topics, internal and deleted ones too. Topics has it for each topic of which the broker has a replica.
	Traffic Traffic
	Topics  map[string]Traffic
	// Replicas are those assigned to the broker, by topic and partition.
	Replicas []ReplicaStats
	// Leaders is how many partitions the broker leads. Of them UnderReplicated lack an in-sync replica, and UnderMinInsync refuse acks=all.
	Leaders, UnderReplicated, UnderMinInsync int
	// OfflineReplicas are this broker's whose logs have failed. OfflinePartitions are the whole cluster's that have no leader.
	OfflineReplicas, OfflinePartitions int
	// ISRShrinks, ISRExpands and UncleanElections count changes of partitions that this broker led afterwards.
	ISRShrinks, ISRExpands, UncleanElections int64
	// SessionsExpired counts the broker's ZooKeeper sessions that have ended.
	SessionsExpired int64
	// RecordsSetAside counts records that may have been acknowledged, and that this broker moved from its logs to files
	// because their leaders lacked them.
	RecordsSetAside int64
	Compaction      CompactionStats
}

// Traffic counts what went into and out of logs. Bytes are those of record batches, compressed if they are.
type Traffic struct {
	// RecordsIn and BytesIn were appended as a leader, without repetitions of idempotent producers. BytesOut went to consumers, or were read for queues.
	RecordsIn, BytesIn, BytesOut int64
	// ReplicationBytesIn came from leaders, ReplicationBytesOut went to followers.
	ReplicationBytesIn, ReplicationBytesOut int64
	// Produces and Fetches count each partition of a request; fetches are those of consumers. A client that is sent to
	// another broker or offset has not failed.
	Produces, FailedProduces int64
	Fetches, FailedFetches   int64
}

// RequestStats describes the requests of one API. Times reach from a request's arrival until its answer is ready, and include long polls.
type RequestStats struct {
	Count int64
	Time  time.Duration // of all together
	// The quantiles are up to a quarter too high. They cover the last one or two minutes, or the time since statistics were last read if that is
	// longer, and are 0 without requests.
	P50, P95, P99, P999 time.Duration
}

// ReplicaStats is the state of a broker's replica of a partition.
type ReplicaStats struct {
	Topic     string
	Partition int32
	// Leads says that this replica is the leader, Offline that its log has failed or cannot be opened.
	Leads, Offline bool
	// Replicas is how many the partition has, without those being added; InSync how many are in sync; MinInsync how many acks=all needs.
	Replicas, InSync, MinInsync int
	// The log reaches from LogStart to LogEnd. Consumers read below HighWatermark, those of committed records below LastStable.
	LogStart, LastStable, HighWatermark, LogEnd int64
	// Bytes is the size of the log.
	Bytes int64
}

// Stats returns the broker's counters, which are the caller's. It takes time in proportion to the number of partitions and connections, and the numbers
// are not of one instant. It reads no records, but the first call opens the logs that were not used since the start.
func (b *Broker) Stats() BrokerStats {
	s := b.broker.Stats()
	out := BrokerStats{
		Uptime: s.Uptime, Controller: s.Controller, Connections: s.Connections, Requests: make(map[string]RequestStats, len(s.Requests)),
		Traffic: Traffic(s.Traffic), Topics: make(map[string]Traffic, len(s.Topics)), Replicas: make([]ReplicaStats, len(s.Replicas)),
		Leaders: s.Leaders, UnderReplicated: s.UnderReplicated, UnderMinInsync: s.UnderMinInsync,
		OfflineReplicas: s.OfflineReplicas, OfflinePartitions: s.OfflinePartitions,
		ISRShrinks: s.ISRShrinks, ISRExpands: s.ISRExpands, UncleanElections: s.UncleanElections,
		SessionsExpired: s.SessionsExpired, RecordsSetAside: s.RecordsSetAside, Compaction: CompactionStats(s.Compaction),
	}
	for name, r := range s.Requests {
		out.Requests[name] = RequestStats(r)
	}
	for name, t := range s.Topics {
		out.Topics[name] = Traffic(t)
	}
	for i, r := range s.Replicas {
		out.Replicas[i] = ReplicaStats(r)
	}
	return out
}

// CompactionStats tells how far a broker is with the compaction of its logs. The counters begin at zero when the broker starts.
type CompactionStats struct {
	// Topic and Partition name the log that is being compacted; Topic is empty if none is.
	Topic     string
	Partition int32
	// DirtyBytes is the size of the full segments that had not been compacted when the broker last looked at all its logs.
	DirtyBytes int64
	// Runs counts the compactions that have ended, Failures those that ended with an error. The broker logs it and tries again.
	Runs, Failures int64
	// BytesRead grows while a compaction goes on; RecordsRemoved and Time, which includes pauses, when it ends.
	BytesRead, RecordsRemoved int64
	Time                      time.Duration
}

// CompactionStats returns the progress of compaction. It does not touch the disk.
func (b *Broker) CompactionStats() CompactionStats {
	return CompactionStats(b.broker.CompactionStats())
}
